package harness

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

// ProductionLevel returns the cluster's feature level.
func ProductionLevel(p *cluster.Production) string {
	text := p.Host("laptop").Run("cd .config/muster/profiles/default; curl -fsS --cacert ca.crt --cert client.crt --key client.key " + p.Host("m1").URL() + "/metrics")
	return regexp.MustCompile(`\nmuster_cluster_feature_level (\d+)`).FindStringSubmatch(text)[1]
}

// KeepResolving looks up the service web at both agents until the returned function is called. Only
// an agent that is restarting may fail to respond, and no response may lack the service.
func KeepResolving(t *testing.T, p *cluster.Production) (stop func()) {
	agents := []*cluster.Host{p.Host("h1"), p.Host("h2")}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		tick := time.NewTicker(100 * time.Millisecond)
		defer tick.Stop()
		for silent := 0; ctx.Err() == nil; <-tick.C {
			for _, h := range agents {
				got, err := h.Try("dig @127.0.0.1 -p 8600 +short web.svc.muster.internal")
				silent++
				if err == nil {
					silent = 0
				}
				// One agent's restart may end, and the other's begin, between two lookups.
				if silent > 2 || err == nil && !strings.HasSuffix(got, agents[0].Addr+"\n") {
					t.Errorf("%s resolves web to %q: %v", h.Name, got, err)
					return
				}
			}
		}
	}()
	stop = func() { cancel(); <-done }
	t.Cleanup(stop)
	return stop
}

// RequireOutput runs code on h, and checks whether it succeeds and that it prints want.
func RequireOutput(t *testing.T, h *cluster.Host, code string, succeeds bool, want string) {
	t.Helper()
	if out, err := h.Try("exec 2>&1; " + code); (err == nil) != succeeds || !strings.Contains(out, want) {
		t.Fatalf("%s: got error %v, want success %v and %q:\n%s", code, err, succeeds, want, out)
	}
}

// ListenEverywhere makes an agent serve Consul's and etcd's API on all of its host's addresses.
func ListenEverywhere(h *cluster.Host) {
	h.Configure("MUSTER_HTTP_LISTEN=127.0.0.1:8521", "MUSTER_CONSUL_LISTEN=0.0.0.0:8500", "MUSTER_ALLOW_INSECURE=true", "MUSTER_ETCD_LISTEN=127.0.0.1:2379")
	h.Stop()
	h.Start()
}
