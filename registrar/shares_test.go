package registrar

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
)

// withTenants runs a test on a registrar whose probes of port 1 hang until their timeout.
func withTenants(t *testing.T, test func(*testing.T, *Registrar)) {
	synctest.Test(t, func(t *testing.T) {
		r, err := Open(t.Context(), Config{Node: NodeConfig{Name: "h1", Addr: "127.0.0.1"}}, Options{
			Store: NewStore(membertest.Open(t).Client(t)), Logger: slog.New(slog.DiscardHandler),
			Probe: func(ctx context.Context, c registry.Check) probe.Result {
				if strings.HasSuffix(c.Target, ":1") {
					<-ctx.Done()
				}
				return probe.Result{Status: registry.StatusPassing}
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer r.Abandon()
		test(t, r)
	})
}

func servicesOf(user string, n int, checks ...CheckConfig) (services []ServiceConfig) {
	for i := range n {
		services = append(services, ServiceConfig{Name: user, ID: fmt.Sprint(user, i), Foreign: true, Registrant: user, Checks: checks})
	}
	return services
}

func TestAUserGetsAnEqualShareOfAFullSource(t *testing.T) {
	withTenants(t, func(t *testing.T, r *Registrar) {
		for _, step := range []struct {
			bob, ann int
			fits     bool
		}{{1001, 0, false}, {1000, 0, true}, {1000, 500, true}, {1000, 501, false}, {999, 500, true}, {1000, 500, false}, {400, 600, true}} {
			if err := r.Set("api", append(servicesOf("bob", step.bob), servicesOf("ann", step.ann)...)); (err == nil) != step.fits {
				t.Errorf("%+v: %v", step, err)
			}
		}
	})
}

func TestOneUsersSlowProbesDelayNoOtherUser(t *testing.T) {
	withTenants(t, func(t *testing.T, r *Registrar) {
		slow := servicesOf("bob", 2*probe.DefaultParallel, CheckConfig{TCP: "127.0.0.1:1", Interval: time.Hour, Timeout: time.Hour})
		for _, services := range [][]ServiceConfig{slow, append(servicesOf("ann", 1, CheckConfig{TCP: "127.0.0.1:2"}), slow...)} {
			if err := r.Set("api", services); err != nil {
				t.Fatal(err)
			}
			<-time.After(2 * time.Second)
		}
		if s := r.Services()[0]; s.Registrant != "ann" || s.Status() != registry.StatusPassing {
			t.Errorf("ann's service: %+v", s)
		}
	})
}

func TestAnotherUsersIDCapturesNeitherAnAliasNorAHeartbeat(t *testing.T) {
	withTenants(t, func(t *testing.T, r *Registrar) {
		r.Provide(registry.CheckAlias, func(_ context.Context, c registry.Check) probe.Result {
			return probe.Result{Status: registry.StatusWarning, NotFound: c.Target != "remote"}
		})
		beat := CheckConfig{ID: "beat", TTL: time.Hour}
		services := []ServiceConfig{
			{Name: "local", Checks: []CheckConfig{beat}},
			{Name: "proxy", Checks: []CheckConfig{{ID: "a", Alias: "local"}, {ID: "b", Alias: "remote"}, {ID: "c", Alias: "only-id"}}},
		}
		beat.Initial = "passing"
		for _, id := range []string{"local", "remote", "only-id"} {
			services = append(services, ServiceConfig{Name: "blog", ID: id, Foreign: true, Registrant: "bob", Checks: []CheckConfig{beat}})
		}
		if err := r.Set("api", services); err != nil {
			t.Fatal(err)
		}
		<-time.After(3 * time.Second)
		for id, want := range map[string]registry.Status{
			"a": registry.StatusCritical, "b": registry.StatusWarning, "c": registry.StatusPassing,
		} {
			if got := r.Checks()[probe.Key{
				Instance: registry.Ref{NS: "default", Svc: "proxy", ID: "h1-proxy"}, Check: id,
			}]; got.Status != want {
				t.Errorf("alias %s: got %+v; want %v", id, got, want)
			}
		}
		if key, err := r.findCheck("beat"); err != nil || key.Instance.Svc != "local" {
			t.Errorf("the heartbeat goes to %v, %v", key, err)
		}
	})
}

func TestErrorsInChecksRepeatNoCredentials(t *testing.T) {
	withTenants(t, func(t *testing.T, r *Registrar) {
		for _, c := range []CheckConfig{
			{HTTP: "/%zz?token=sesame"},
			{HTTP: "htp://h/?token=sesame"},
			{HTTP: "http://u:sesame@h:x/"},
			{HTTP: "http://h/?token=sesame\x01"},
			{HTTP: "h/#sesame"},
			{TCP: "http://u:sesame@h/"},
			{UDP: "h/?token=sesame"},
			{GRPC: "http://h/?token=sesame"},
		} {
			if _, err := r.Vet("api", ServiceConfig{Name: "web", Checks: []CheckConfig{c}}); err == nil || strings.Contains(err.Error(), "sesame") {
				t.Errorf("%+v: %v", c, err)
			}
		}
	})
}
