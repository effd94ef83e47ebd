package catalog_test

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry/sweep"
	"github.com/musterhq/muster/internal/testutil/membertest"
)

var incidentCount = flag.Uint64("incidents", 200, "number of generated incidents; -short plays a fifth")

// The test is outside package catalog, which package sweep imports.
func TestGeneratedIncidents(t *testing.T) {
	elect := func(m *membertest.Member, snapshot func() *catalog.Snapshot, suspectTime time.Duration) catalog.Round {
		registry := func(context.Context, int64) (*catalog.Snapshot, error) { return snapshot(), nil }
		return sweep.New(m.Node, m.Journal, slog.New(slog.DiscardHandler), registry, suspectTime).Round
	}
	rules := catalog.LeaderRules{Elect: elect, Departed: sweep.IsUnheardSinceRestore}

	count := *incidentCount
	if testing.Short() {
		count /= 5
	}
	for seed := range count {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { catalog.PlayIncident(t, seed, rules) })
		})
	}
}
