package ctl

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
)

func TestServiceShowReportsFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := membertest.Open(t).Client(t)
		for _, step := range []string{"key dc/name us", "inst web/a 10.0.0.1:80", "inst eu:web/e 10.2.0.1:80", `svc web {"failover_dcs":["eu"]}`} {
			golden.Write(t, client, step)
		}
		for _, c := range []struct{ step, dc, want string }{
			{"heard eu never", "", ""},
			{"health web/a CRITICAL", "", "the initial replication is not complete"},
			{"heard eu 0s", "", "lookups fail over to eu; use --dc eu"},
			{"heard eu 0s", "us", ""},
			{"heard eu 1m", "", "lookups fail over to eu, whose local replica is stale"},
			{"heard eu 1m", "eu", "showing the last known state"},
		} {
			golden.Write(t, client, c.step)
			var notes strings.Builder
			r, err := (&invocation{client: client, err: &notes}).showServiceIn(t.Context(), c.dc, "default", "web", false)
			if got := notes.String(); err != nil || len(r.Instances) != 1 || !strings.Contains(got, c.want) || c.want == "" && got != "" {
				t.Errorf("%+v: got %+v, %v and the notes %q", c, r, err, got)
			}
		}
	})
}
