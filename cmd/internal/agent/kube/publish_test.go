package kube

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/registrar"
)

// A testNode is a source with a real registrar and member, on synctest's clock. All ports are open.
type testNode struct {
	*Source
	t     *testing.T
	store *crashCounter
}

// A crashCounter counts the instances that are deregistered as crashed.
type crashCounter struct {
	registrar.Store
	crashes atomic.Int64
}

func (c *crashCounter) Deregister(ctx context.Context, cause removal.Cause, lease int64, refs ...registry.Ref) error {
	if cause == removal.Crashed {
		c.crashes.Add(int64(len(refs)))
	}
	return c.Store.Deregister(ctx, cause, lease, refs...)
}

func newTestNode(t *testing.T) *testNode {
	client := membertest.Open(t).Client(t)
	store := &crashCounter{Store: registrar.NewStore(client)}
	r, err := registrar.Open(t.Context(),
		registrar.Config{Node: registrar.NodeConfig{Name: "n1", Addr: "10.0.0.9"}},
		registrar.Options{
			Store: store, NoEarlyDetection: true,
			Probe: func(context.Context, registry.Check) probe.Result {
				return probe.Result{Status: registry.StatusPassing}
			},
		})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Abandon)

	s := &Source{cfg: Config{Node: "n1", Registrar: r, Client: client, Logger: slog.New(slog.DiscardHandler)}}
	s.entries.Store(&map[string]entry{})
	r.Provide(registry.CheckContainer, s.probeReadiness)
	return &testNode{s, t, store}
}

// settle publishes the pods, and lets the registrar store them.
func (n *testNode) settle(pods ...*pod) {
	n.publish(pods)
	<-time.After(3 * time.Second)
}

// describe lists the stored instances as "POD SERVICE STATUS".
func (n *testNode) describe(refs []registry.Ref) string {
	records, err := n.fetch(n.t.Context(), refs)
	if err != nil {
		n.t.Fatal(err)
	}
	var lines []string
	for ref, r := range records {
		status := registry.Effective(&r.Instance, r.Health, nil, false)
		lines = append(lines, fmt.Sprintf("%s %s %s", r.Instance.Meta["k8s_pod"], ref.Svc, status))
	}
	slices.Sort(lines)
	return strings.ToLower(strings.Join(lines, ", "))
}

func TestPublishFollowsThePods(t *testing.T) {
	a := func(changes ...change) []*pod { return []*pod{newPod("a", changes...)} }
	held := func(p *pod) { p.PassedGates = []string{otherGate} }
	// The older pod has the greater UID, and both have the same instance ID.
	older := newPod("a", annotated("name=web port=81"), func(p *pod) { p.Metadata.UID += "z" })
	newer := newPod("a", unready, func(p *pod) { p.Metadata.CreationTimestamp = "2026-01-01T00:00:00Z" })
	failed, invalid := inPhase("Failed"), annotated("name=web")

	for _, c := range []struct {
		name          string
		steps         [][]*pod
		want, problem string
		crashes       int
	}{
		{name: "ready", steps: [][]*pod{a()}, want: "a web passing"},
		{name: "never ready", steps: [][]*pod{a(unready)}, want: "a web starting"},
		{name: "no longer ready", steps: [][]*pod{a(), a(unready)}, want: "a web critical"},
		{name: "held by a gate", steps: [][]*pod{a(), a(held)}, want: "a web critical"},
		{name: "released by a gate", steps: [][]*pod{a(), a(held), a()}, want: "a web passing"},
		{name: "terminating", steps: [][]*pod{a(), a(terminating)}, want: "a web draining"},
		{name: "no address", steps: [][]*pod{a(func(p *pod) { p.Status.PodIP = "" })}},
		{name: "gone", steps: [][]*pod{a(), nil}},
		{name: "completing", steps: [][]*pod{a(), a(completing)}},
		{name: "succeeded", steps: [][]*pod{a(), a(completing), a(completing, inPhase("Succeeded"))}},
		{name: "failed", steps: [][]*pod{a(), a(failed), a(failed)}, crashes: 1},
		{name: "failed while terminating", steps: [][]*pod{a(), a(failed, terminating)}},
		{name: "failed earlier", steps: [][]*pod{a(failed)}},
		{
			name:  "failed while completing",
			steps: [][]*pod{a(), a(completing), a(completing, failed), a(completing, failed)}, crashes: 1,
		},
		{
			name:  "invalid beside valid",
			steps: [][]*pod{{newPod("a", invalid), newPod("b")}}, want: "b web passing", problem: "needs muster.name",
		},
		{
			name:  "no longer valid",
			steps: [][]*pod{a(), a(invalid), a(invalid)}, want: "a web passing", problem: "still apply",
		},
		{name: "renamed", steps: [][]*pod{a(), a(annotated("name=api port=80"))}, want: "a api passing"},
		{name: "conflict", steps: [][]*pod{{newer, older}}, want: "a web passing", problem: "defined twice"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newTestNode(t)
				var refs []registry.Ref
				for _, pods := range c.steps {
					n.settle(pods...)
					for _, e := range *n.entries.Load() {
						refs = append(refs, e.Refs...)
					}
				}

				if got := n.describe(refs); got != c.want {
					t.Errorf("got the instances %q, want %q", got, c.want)
				}
				got := strings.Join(n.Status().Problems, "\n")
				if !strings.Contains(got, c.problem) || (got == "") != (c.problem == "") {
					t.Errorf("got the problems %q, want %q", got, c.problem)
				}
				if got := int(n.store.crashes.Load()); got != c.crashes {
					t.Errorf("got %d crashes, want %d", got, c.crashes)
				}
			})
		})
	}
}
