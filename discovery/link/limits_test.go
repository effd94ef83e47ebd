package link

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

func TestTransactionsShrinkToTheClustersLimits(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		cfg := us.config(eu, config, func(cfg *Config) { cfg.MaxCount, cfg.MaxBytes = DefaultMaxCount, DefaultMaxBytes })
		c := &replicator{cfg: cfg, layout: cfg.layout(), log: slog.New(slog.DiscardHandler), limits: txnLimits{width: 400, bytes: 4 << 20}}
		us.ok(c.load(t.Context(), func(sdk.KV) {}))
		b := batch{}
		for i := range 500 {
			b[fmt.Sprint("/eu/config/", i)] = change{value: []byte(oversized[:4<<10])}
		}
		us.ok(nil, c.write(t.Context(), b, linkstate.Cursor{}))
		equal(t, []any{len(us.under("/eu/config/")), c.cursor.Count, c.cursor.Skipped}, "[500 500 0]")
	})
}

func TestOversizedCopyResumesAfterSourceShrinks(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		us.link(eu, config, func(cfg *Config) { cfg.MaxCount = 1 })
		for _, key := range []string{"a", "b"} {
			eu.put("/config/"+key, "1")
			pass(time.Second)
		}
		contains(t, us.cursor().Error, "--max-count")
		equal(t, []any{us.state(), us.cursor().Relist}, "[stuck true]")
		eu.del("/config/a")
		pass(sizeRetry)
		equal(t, []any{us.state(), us.under("/eu/config/")}, "[current map[b:1]]")
	})
}

func TestUnreachableSourceCannotBeAccepted(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		us.link(eu, config)()
		eu.cut()
		stop := us.link(eu, config, accepting)
		pass(2 * maxRetry)
		contains(t, stop(), "cannot inspect the source")
	})
}

func TestReplicatorReacquiresDeletedLock(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		us.link(eu)
		us.del(linkstate.StateRoot("eu"))
		pass(time.Second)
		equal(t, len(us.under(linkstate.StateRoot("eu"))), 1)
		eu.register(1, "10.2.0.1")
		pass(time.Second)
		us.mirrors(eu)
	})
}
