package machine_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/spec"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/modeltest"
)

// A hostGen generates requests on a few keys of the registry. Most are of the kind that the host
// named node would send, so that many are allowed.
type hostGen struct {
	*rand.Rand
	node   string
	own    []int64 // that host's lease IDs
	leases []int64 // all lease IDs, and 0
}

func oneOf[T any](g *hostGen, items ...T) T { return items[g.IntN(len(items))] }

func (g *hostGen) rarely() bool { return g.IntN(8) == 0 }

func (g *hostGen) someNode() string {
	if g.rarely() {
		return oneOf(g, "web", "web-1", "")
	}
	return g.node
}

func (g *hostGen) lease() int64 {
	if g.IntN(3) == 0 {
		return oneOf(g, g.leases...)
	}
	return oneOf(g, g.own...)
}

func (g *hostGen) ref() string {
	return oneOf(g, "default/web/x", "default/web/x", "default/web/y", "default/db/x", "shop/db/x")
}

func (g *hostGen) key() []byte {
	switch {
	case g.rarely():
		return []byte("/muster/" + oneOf(g, "hosts/", "v1/node/", "v1/ovr-node/", "v1/ovr-node/", "v1/note-node/") + g.someNode())
	case g.rarely():
		return []byte(oneOf(g, "/app", "/muster/", "/muster/vanished/x", "/muster/far/x", "/muster/v1/ovr/default/web/x",
			"/muster/v1/inst/default/web", "/muster/v1/inst/default/web/x/y", "/muster/v1/inst/default/web/X"))
	}
	return fmt.Appendf(nil, oneOf(g, "/muster/v1/inst/%s", "/muster/v1/inst/%s", "/muster/v1/health/%s", "/muster/v1/held/%s/1f"), g.ref())
}

func (g *hostGen) write(depth int) proto.Message {
	switch n := g.IntN(10); {
	case n < 5 || depth == 2:
		r := &pb.PutRequest{Key: g.key(), IgnoreValue: g.IntN(20) == 0, IgnoreLease: g.IntN(20) == 0}
		if !r.IgnoreValue {
			r.Value = fmt.Appendf(nil, `{"node":%q,"owner":%q}`, g.someNode(), oneOf(g, g.someNode(), g.someNode(), g.someNode(), "http"))
		}
		if !r.IgnoreLease {
			r.Lease = g.lease()
		}
		return r
	case n < 7:
		r := &pb.DeleteRangeRequest{Key: g.key()}
		if g.rarely() {
			r.RangeEnd = oneOf(g, []byte{0}, slices.Concat(r.Key, []byte("z")))
		}
		return r
	}
	txn := txnOfWrites(g.write(depth + 1))
	if g.IntN(2) == 0 {
		txn.Success = append(txn.Success, txnOfWrites(g.write(depth+1)).Success...)
	}
	if g.IntN(2) == 0 {
		txn.Compare, txn.Failure = []*pb.Compare{{Key: g.key(), Target: pb.Compare_MOD}}, txnOfWrites(g.write(depth+1)).Success
	}
	return txn
}

func (g *hostGen) request() proto.Message {
	switch n, id := g.IntN(20), g.lease(); {
	case n < 4 && id != 0:
		return &pb.LeaseGrantRequest{ID: id, TTL: 60}
	case n == 4:
		return &pb.LeaseRevokeRequest{ID: id}
	}
	return g.write(0)
}

// othersInstances returns the revisions of the instance records that do not name the node.
func othersInstances(s *spec.State, node string) map[string]int64 {
	revs := map[string]int64{}
	for _, kv := range s.Keys() {
		if strings.HasPrefix(string(kv.Key), "/muster/v1/inst/") && !strings.HasPrefix(string(kv.Value), fmt.Sprintf(`{"node":%q`, node)) {
			revs[string(kv.Key)] = kv.ModRevision
		}
	}
	return revs
}

// Two hosts, their local programs and root send random requests. The machine must refuse exactly what
// the specification refuses, and no accepted request of a host may add, change or remove another's
// instance.
func TestHostRuleMatchesTheModel(t *testing.T) {
	var allowed, denied int
	modeltest.Check(t, modeltest.Size{Steps: 150, Runs: 100}, func(t *testing.T, history *modeltest.History) error {
		hosts := []spec.Host{{Node: "web", Number: 1, Services: []string{"default/web", "shop/*"}}, {Node: "web-1", Number: 2, Services: []string{"*/*"}}}
		r, s := newHostRig(t, agentIdentity("web", hosts[0].Services...), agentIdentity("web-1", hosts[1].Services...)), spec.New()
		r.mustApply(machine.RaiseLevel, machine.EncodeRaiseLevel(4))
		for _, h := range hosts {
			r.joinGroup(h.Node, enroll.Rights{Roles: []string{"all"}, Services: h.Services, LocalRoles: []string{"all"}})
		}
		leases := []int64{r.hostLease("web", 1, false), r.hostLease("web", 2, false), r.hostLease("web-1", 1, false), r.hostLease("web-1", 2, false), 7, 0}
		for step, ok := history.Next(); ok; step, ok = history.Next() {
			i := int(step[0] % 2)
			h, user := hosts[i], "agent:"+hosts[i].Node
			g := &hostGen{Rand: rand.New(rand.NewPCG(uint64(binary.BigEndian.Uint32(step[:])), 0)), node: h.Node, own: leases[2*i : 2*i+2], leases: leases}
			if h.Local = g.IntN(3) == 0; h.Local {
				user, g.own = enroll.LocalUser(h.Node), []int64{7}
			}
			host := user
			if g.IntN(4) == 0 {
				user, g.own = auth.Root, []int64{g.own[0], 7}
			}
			if g.IntN(30) == 0 {
				sus := machine.Suspicion{Term: r.term, Until: oneOf[int64](g, 0, 0, 9), Below: []string{"/muster/v1/"}, Mark: "/muster/v1/suspect/", IDs: leases[:5]}
				history.Logf("suspect until %d", sus.Until)
				r.mustApply(machine.LeaseSuspect, sus.Encode())
				s.Suspect(sus.Until, sus.Below, func(id int64) (key, value []byte) { return sus.MarkKey(id), sus.MarkValue() }, sus.IDs...)
			}
			p, err := r.m.Publish().Permit(host, r.rev)
			if err != nil {
				return err
			}
			for _, id := range leases {
				if err := p.WriteLease(id); (err == nil) != s.HostMayUse(h, id) {
					return fmt.Errorf("%s renews %x: the model disagrees with %v", h.Node, id, err) //nolint:errorlint // err may be nil
				}
			}
			req, before := g.request(), othersInstances(s, h.Node)
			history.Logf("%s: %T %v", user, req, req)
			may, got := user == auth.Root || s.HostMay(h, req), r.request(user, req)
			if !may {
				denied++
				if !errors.Is(got, auth.ErrPermissionDenied) && !errors.Is(got, machine.ErrDuplicateKey) {
					return fmt.Errorf("got %v, want a refusal", got) //nolint:errorlint // got may be nil
				}
				continue
			}
			if _, want := s.Apply(req); !sameRejection(got, want) {
				return fmt.Errorf("got %v, want %v", got, want) //nolint:errorlint // either may be nil
			}
			if user != auth.Root && got == nil {
				allowed++
				if !maps.Equal(before, othersInstances(s, h.Node)) {
					return errors.New("the request changed another host's instances")
				}
			}
		}
		return nil
	})
	if min(allowed, denied) < (allowed+denied)/10 {
		t.Errorf("%d allowed, %d denied: one outcome is too rare to be tested", allowed, denied)
	}
}
