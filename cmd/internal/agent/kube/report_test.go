package kube

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

func TestFindObstacle(t *testing.T) {
	awaiting := gated(gateCondition, "")
	unregistered := func(s *survey, _ registry.Ref) { s.status.Registered = nil }
	failing := func(s *survey, ref registry.Ref) {
		s.checks = func() map[probe.Key]probe.State {
			return map[probe.Key]probe.State{{Instance: ref, Check: "port-80"}: {Status: registry.StatusCritical}}
		}
	}
	rejected := func(s *survey, ref registry.Ref) { s.status.Problems = []string{ref.String() + " is rejected"} }
	ofAnother := func(alter func(*survey, registry.Ref)) func(*survey, registry.Ref) {
		return func(s *survey, _ registry.Ref) { alter(s, registry.Ref{NS: "shop", Svc: "web", ID: "b"}) }
	}

	for _, c := range []struct {
		name  string
		pod   *pod
		alter func(*survey, registry.Ref)
		want  string
	}{
		{"serving", newPod("a", awaiting), nil, ""},
		{"no gate", newPod("a"), nil, ""},
		{"no gate, failing later", newPod("a"), failing, ""},
		{"no gate, unregistered", newPod("a"), unregistered, unconfirmed},
		{"gate already set", newPod("a", gated(gateCondition, conditionTrue)), unregistered, ""},
		{"invalid", newPod("a", gated(gateCondition, conditionTrue), annotated("name=web")), nil, "invalid"},
		{"disabled", newPod("a", awaiting, annotated("enable=false")), nil, "disable all"},
		{"rejected", newPod("a", awaiting), rejected, "is rejected"},
		{"another pod is rejected", newPod("a", awaiting), ofAnother(rejected), ""},
		{"unready", newPod("a", awaiting, unready), nil, containersUnready},
		{"another gate is still false", newPod("a", awaiting, gated(otherGate, "False")), nil, ""},
		{
			"another gate is false again",
			newPod("a", awaiting, func(p *pod) { p.PassedGates = []string{otherGate} }), nil, otherGate,
		},
		{"failing", newPod("a", awaiting), failing, "the check port-80 of the service web fails"},
		{"another pod is failing", newPod("a", awaiting), ofAnother(failing), ""},
		{"unregistered", newPod("a", awaiting), unregistered, unconfirmed},
		{"another lease", newPod("a", awaiting), func(s *survey, _ registry.Ref) { s.status.Lease++ }, unconfirmed},
		{
			"drained node", newPod("a", awaiting),
			func(s *survey, _ registry.Ref) { s.nodeObstacle = func() string { return "drained" } }, "drained",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newTestNode(t)
				n.settle(c.pod)
				e := (*n.entries.Load())[c.pod.Metadata.UID]
				s := &survey{Source: n.Source, status: n.cfg.Registrar.Status(), checks: n.cfg.Registrar.Checks}
				s.nodeObstacle = func() string { return n.readNodeObstacle(t.Context()) }
				if c.alter != nil {
					c.alter(s, e.Refs[0])
				}

				got := s.findObstacle(t.Context(), e)
				if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
					t.Errorf("got %q, want %q", got, c.want)
				}
			})
		})
	}
}

func TestAThrottledWriteDelaysAllWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t)
		n.settle(newPod("a", gated(gateCondition, "")), newPod("b", gated(gateCondition, "")))
		n.listed.Store(true)
		var got []time.Duration
		began := time.Now()
		n.api = newTestAPI(t, func(w http.ResponseWriter, _ *http.Request) {
			got = append(got, time.Since(began).Truncate(time.Second))
			w.Header().Set("Retry-After", "10")
			w.WriteHeader(http.StatusTooManyRequests)
		})

		ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second)
		defer cancel()
		n.reportPods(ctx)
		if want := []time.Duration{0, 10 * time.Second, 20 * time.Second}; !slices.Equal(got, want) {
			t.Errorf("got writes after %v, want %v", got, want)
		}
	})
}
