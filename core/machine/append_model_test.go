package machine_test

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/spec"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/sequence"
	"github.com/musterhq/muster/internal/testutil/fuzzrand"
	"github.com/musterhq/muster/internal/testutil/must"
)

const seqPrefix = "s/"

func positionMessage(p spec.Position) *musterpb.SequencePosition {
	return &musterpb.SequencePosition{Revision: p.Revision, Created: p.Created, Last: p.Last}
}

// applyToSpec is like s.Apply, but also takes an append.
func applyToSpec(s *spec.State, req proto.Message) (proto.Message, error) {
	r, ok := req.(*musterpb.AppendRequest)
	if !ok {
		return s.Apply(req)
	}
	appended, after, err := s.Append(r, r.Since)
	return &musterpb.AppendResponse{Appended: appended, Position: positionMessage(after)}, err
}

// A sequenceGen generates appends to one sequence, and the other requests that affect them.
type sequenceGen struct {
	gen
	s       *spec.State
	seen    []*musterpb.SequencePosition
	serial  int
	vandals bool // keys are also written and deleted in ways that no writer of a sequence would
}

func newSequenceGen(rng *rand.Rand, s *spec.State, vandals bool) *sequenceGen {
	return &sequenceGen{rng: rng, rev: s.Rev, s: s, vandals: vandals}
}

func (g *sequenceGen) value() []byte {
	g.serial++
	return fmt.Appendf(nil, "%d%s", g.serial, strings.Repeat(".", g.rng.IntN(1+g.rng.IntN(40))))
}

func (g *sequenceGen) append() *musterpb.AppendRequest {
	if now, err := g.s.Position([]byte(seqPrefix)); err == nil {
		g.seen = append(g.seen, positionMessage(now))
	}
	r := &musterpb.AppendRequest{
		Prefix: []byte(seqPrefix), Nonce: g.rng.Uint32N(3) << 30, Lease: g.leaseID(), Fence: g.oneIn(12),
		MaxCount: []int64{0, 0, 0, 1, 6, 25, 25, -1}[g.rng.IntN(8)],
		MaxBytes: []int64{0, 0, 5, 90, 200, 200, 200, -1}[g.rng.IntN(8)],
	}
	if g.oneIn(2) { // let the sequence grow
		r.MaxCount, r.MaxBytes = 25*g.rng.Int64N(2), 200
	}
	if n := len(g.seen); n > 0 {
		r.Since = g.seen[max(0, n-1-g.rng.IntN(2)*g.rng.IntN(6))]
	}
	for range 1 + g.rng.IntN(3) {
		r.Values = append(r.Values, g.value())
	}
	if g.oneIn(8) {
		r.Values = append(r.Values, nil, r.Values[0])
	}
	if g.vandals {
		switch g.rng.IntN(50) {
		case 0:
			r.Prefix = nil
		case 1:
			r.Values = make([][]byte, sequence.MaxValues+g.rng.IntN(2))
		case 2:
			r.Values = nil
		case 3:
			r.Since = &musterpb.SequencePosition{Revision: g.rev() + 1, Created: r.Since.GetCreated()}
		case 4:
			r.Since = nil
		}
	}
	return r
}

func (g *sequenceGen) tail() sequence.Tail {
	t, _ := sequence.ParseTail(g.s.Get([]byte(seqPrefix + "tail")).GetValue()) // any other value is replaced
	return t
}

// conditionalWrite appends a value as a client does that has no Append command.
func (g *sequenceGen) conditionalWrite() *pb.TxnRequest {
	t, value := g.tail(), g.value()
	if g.oneIn(2) {
		t.Marks = append(t.Marks, sequence.Mark{Seq: t.Seq + 1, Bytes: t.Bytes})
	}
	t.Seq, t.Bytes, t.Cut = t.Seq+1, t.Bytes+int64(len(value)), max(t.Cut, 1)
	return txnOfWrites(
		&pb.PutRequest{Key: []byte(seqPrefix + "tail"), Value: t.AppendTo(nil)},
		&pb.PutRequest{Key: sequence.AppendKey(nil, seqPrefix, t.Seq, 0), Value: value, Lease: g.leaseID()})
}

func (g *sequenceGen) request() (machine.Kind, proto.Message) {
	near := func() []byte { return sequence.AppendBound(nil, seqPrefix, max(0, g.tail().Seq+2-g.rng.Int64N(12))) }
	switch n := g.rng.IntN(100); {
	case n < 66:
	case n < 72:
		return machine.Txn, g.conditionalWrite()
	case n < 84:
		return machine.LeaseGrant, &pb.LeaseGrantRequest{ID: 1 + g.rng.Int64N(5), TTL: 5}
	case n < 88:
		return machine.LeaseRevoke, &pb.LeaseRevokeRequest{ID: 1 + g.rng.Int64N(5)}
	case n < 91:
		return machine.Compact, &pb.CompactionRequest{Revision: g.rev() - g.rng.Int64N(4)}
	case n < 93:
		return machine.DeleteRange, &pb.DeleteRangeRequest{Key: near(), RangeEnd: near()}
	case n < 95 || n == 95 && g.vandals:
		return machine.DeleteRange, &pb.DeleteRangeRequest{Key: []byte("s/"), RangeEnd: []byte("s0")}
	case !g.vandals:
	case n == 96:
		return machine.DeleteRange, &pb.DeleteRangeRequest{Key: []byte([]string{"s/tail", "s/fence"}[g.rng.IntN(2)])}
	case n == 97:
		return machine.Put, &pb.PutRequest{Key: append(near(), []string{"", "-x", "-00000001"}[g.rng.IntN(3)]...)}
	case n == 98:
		return machine.Put, &pb.PutRequest{Key: []byte("s/fence"), Value: g.value()[:g.rng.IntN(2)], Lease: g.leaseID()}
	default:
		tails := []string{
			"", "null", `{"x":1}`, `{"seq":-1}`, `{"seq":3,"cut":9}`, `{"seq":2305843009213693950}`, `{}`,
			`{"seq":900,"bytes":2305843009213693940}`, `{"seq":999,"marks":[{"seq":1,"bytes":77},{"bytes":-9}]}`,
		}
		return machine.Put, &pb.PutRequest{Key: []byte("s/tail"), Value: []byte(tails[g.rng.IntN(len(tails))])}
	}
	return machine.Append, g.append()
}

func newSequencePair(t testing.TB) *pair {
	p := newPair(t)
	c := machine.Command{Kind: machine.RaiseLevel, Body: machine.EncodeRaiseLevel(machine.AppendSince)}
	p.index++
	must.Do(t, p.m.Apply(p.index, 1, c.AppendTo(nil), false).Err)
	p.m.EndEntry(p.index, 1)
	return p
}

// setQuota gives the sequence a prefix quota in both the machine and the spec.
func (p *pair) setQuota(bytes, keys int64) {
	c := machine.Command{Kind: machine.SetQuota, Body: quotaBody(seqPrefix, bytes, keys)}
	must.Do(p.t, p.m.Apply(p.index+1, 1, c.AppendTo(nil), false).Err)
	must.Do(p.t, p.s.SetQuota(seqPrefix, spec.Amount{bytes, keys}))
}

func (p *pair) stepSequence(g *sequenceGen) {
	if g.oneIn(60) {
		p.setQuota(200+g.rng.Int64N(1500), g.rng.Int64N(30))
	}
	if g.oneIn(40) { // the fence of another sequence under the same quota
		p.apply(machine.Put, &pb.PutRequest{Key: []byte("s/other/fence"), Value: g.value()[:g.rng.IntN(2)]})
	}
	p.apply(g.request())
}

func TestAppendMatchesSpec(t *testing.T) {
	for seed := range uint64(30) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			p := newSequencePair(t)
			g := newSequenceGen(rand.New(rand.NewPCG(seed, 21)), p.s, seed%2 == 0)
			for step := range 300 {
				p.stepSequence(g)
				if step%100 == 99 {
					p.compareState()
				}
			}
			if p.refused > 250 {
				t.Fatalf("%d of 300 requests were rejected; the generator needs a better mix", p.refused)
			}
		})
	}
}

func FuzzAppendsMatchSpec(f *testing.F) {
	f.Add([]byte(strings.Repeat("a sequence of choices", 40)))
	f.Fuzz(func(t *testing.T, b []byte) {
		src, p := fuzzrand.Of(b, 4000), newSequencePair(t)
		for g := newSequenceGen(rand.New(src), p.s, true); src.Left(); {
			p.stepSequence(g)
		}
		p.compareState()
	})
}

// The machine must read every body that the protobuf library accepts as the spec does, and survive
// any other.
func FuzzAppendOfAnyBytes(f *testing.F) {
	g := newSequenceGen(rand.New(rand.NewPCG(5, 5)), spec.New(), true)
	for range 8 {
		r := g.append()
		r.Since = &musterpb.SequencePosition{Revision: 2, Created: 2}
		f.Add(marshal(f, r))
	}
	f.Add([]byte{0x0a, 1, 's', 0x1d, 1, 2})
	f.Fuzz(func(t *testing.T, b []byte) {
		p := newSequencePair(t)
		p.apply(machine.LeaseGrant, &pb.LeaseGrantRequest{ID: 1, TTL: 9})
		p.apply(machine.Append, appendOf(&musterpb.SequencePosition{Revision: 1}, "a", "bb", "ccc"))
		c := machine.Command{Kind: machine.Append, Body: b}
		res := p.m.Apply(p.index+1, 1, c.AppendTo(nil), true)
		p.m.EndEntry(p.index+1, 1)
		var r musterpb.AppendRequest
		if proto.Unmarshal(b, &r) != nil {
			return
		}
		want, err := applyToSpec(p.s, &r)
		if !sameRejection(res.Err, err) || err == nil && !equalMessages(t, responseOf(t, &r, res), want) {
			t.Fatalf("%v: got %+v, want %v, %v", &r, res, want, err)
		}
		p.compareState()
	})
}

func storedValues(s *spec.State) []*mvccpb.KeyValue {
	return slices.DeleteFunc(s.Keys(), func(kv *mvccpb.KeyValue) bool {
		return !strings.HasPrefix(string(kv.Key), seqPrefix+"log/")
	})
}

func sizeOf(kvs []*mvccpb.KeyValue) (size int64) {
	for _, kv := range kvs {
		size += int64(len(kv.Value))
	}
	return size
}

// This test checks the promises of trimming without the tail's marks, on which the spec relies too.
func TestAppendTrimsOnlyWhatItsLimitsRequire(t *testing.T) {
	for seed := range uint64(20) {
		p := newSequencePair(t)
		g := newSequenceGen(rand.New(rand.NewPCG(seed, 22)), p.s, false)
		for range 300 {
			kind, req := g.request()
			before, rev := storedValues(p.s), p.s.Rev()
			p.apply(kind, req)
			r, ok := req.(*musterpb.AppendRequest)
			if !ok || r.Fence || p.s.Rev() == rev {
				continue
			}

			got := storedValues(p.s)
			all := slices.Concat(before, got[len(got)-len(r.Values):])
			want := all
			for len(want) > len(r.Values) && r.MaxCount > 0 && int64(len(want)) > r.MaxCount {
				want = want[1:]
			}
			var slack int64
			for len(want) > len(r.Values) && r.MaxBytes > 0 && sizeOf(want) > r.MaxBytes {
				want, slack = want[1:], r.MaxBytes/8
			}
			if !slices.Equal(got, all[len(all)-len(got):]) || got[len(got)-len(r.Values)].ModRevision != rev+1 ||
				len(got) > len(want) || sizeOf(want)-sizeOf(got) > slack {
				t.Fatalf("seed %d: %v\nleft %v\nwant %v", seed, r, got, want)
			}
		}
	}
}

func resolveOf(r *musterpb.AppendRequest) *musterpb.ResolveRequest {
	digest := sha256.Sum256(r.Values[0])
	return &musterpb.ResolveRequest{
		Prefix: r.Prefix, Nonce: r.Nonce, Since: r.Since, Count: int64(len(r.Values)), Digest: digest[:],
	}
}

func findAppend(t testing.TB, m *machine.Machine, r *musterpb.AppendRequest) *musterpb.ResolveResponse {
	t.Helper()
	v := m.Publish()
	found, err := machine.FindAppend(v, v.PermitReads(seqPrefix), resolveOf(r))
	must.Do(t, err)
	return found
}

// Some requests are executed and some are delayed. Each is resolved after other requests, and then
// arrives (again), at once and later.
func TestResolvedAppendsHaveTheirTrueOutcome(t *testing.T) {
	outcomes := map[musterpb.ResolveResponse_Outcome]int{}
	for seed := range uint64(20) {
		p := newSequencePair(t)
		g := newSequenceGen(rand.New(rand.NewPCG(seed, 23)), p.s, false)
		var fenced []*musterpb.AppendRequest
		for range 40 {
			r, last := g.append(), int64(0)
			r.Fence = false
			if g.oneIn(2) {
				rev := p.s.Rev()
				p.apply(machine.Append, r)
				if p.s.Rev() > rev {
					last = g.tail().Seq
				}
			}
			for range g.rng.IntN(8) {
				p.apply(g.request())
			}
			// Another client's fence may have ended the request already.
			if findAppend(t, p.m, r).Outcome != musterpb.ResolveResponse_NOT_APPENDED {
				p.apply(machine.Append, &musterpb.AppendRequest{Prefix: r.Prefix, Since: r.Since, Fence: true})
			}
			fenced = append(fenced, r)

			got := findAppend(t, p.m, r)
			outcomes[got.Outcome]++
			if got.Outcome == musterpb.ResolveResponse_UNKNOWN {
				if p.s.CompactRev() <= r.Since.Revision {
					t.Fatalf("seed %d: the outcome of %v is unknown without a compaction", seed, r)
				}
			} else if got.Last != last || (got.Outcome == musterpb.ResolveResponse_APPENDED) != (last != 0) {
				t.Fatalf("seed %d: %v is resolved as %v, but its last number is %d", seed, r, got, last)
			}
			for _, late := range fenced[max(0, len(fenced)-6):] {
				rev := p.s.Rev()
				p.apply(machine.Append, late)
				if p.s.Rev() != rev {
					t.Fatalf("seed %d: %v was executed after its fence", seed, late)
				}
			}
		}
	}
	if len(outcomes) < 3 {
		t.Errorf("an outcome never occurred: %v", outcomes)
	}
}

// A request must be denied if and only if its user may not read and write the tail, or may not send
// the request's scope as a txn. Whoever may write all values may write the fence.
func TestAppendNeedsThePermissionsOfItsWrites(t *testing.T) {
	var allowed, denied int
	for seed := range uint64(40) {
		r, s := newHostRig(t), spec.New()
		g := newSequenceGen(rand.New(rand.NewPCG(seed, 24)), s, false)
		r.user = auth.Root
		change := func(req *pb.InternalRaftRequest) { r.mustApply(machine.AuthChange, marshal(t, req)) }
		change(&pb.InternalRaftRequest{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "r"}})
		change(&pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: "u"}})
		change(&pb.InternalRaftRequest{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "u", Role: "r"}})
		middle := string(sequence.AppendBound(nil, seqPrefix, 8))
		for _, keys := range [][2]string{{"s/tail"}, {"s/fence"}, {"s/log/", middle}, {middle, "s/log0"}} {
			perm := &authpb.Permission{Key: []byte(keys[0]), RangeEnd: []byte(keys[1])}
			perm.PermType = authpb.Permission_Type(min(g.rng.IntN(7), int(authpb.Permission_READWRITE)))
			grant := &pb.AuthRoleGrantPermissionRequest{Name: "r", Perm: perm}
			change(&pb.InternalRaftRequest{AuthRoleGrantPermission: grant})
		}
		for _, req := range []proto.Message{
			&pb.LeaseGrantRequest{ID: 1, TTL: 9}, &pb.PutRequest{Key: []byte("other"), Lease: 1},
		} {
			must.Do(t, r.request(auth.Root, req))
			_, err := s.Apply(req)
			must.Do(t, err)
		}

		for range 30 {
			req := g.append()
			r.user = []string{auth.Root, "u"}[g.rng.IntN(2)]
			v := r.m.Publish()
			permit, err := v.Permit(r.user, r.rev)
			must.Do(t, err)
			writes, err := s.AppendScope(req, req.Since)
			must.Do(t, err)
			tail := []byte(seqPrefix + "tail")
			mayRead := permit.Read(tail, nil) == nil
			mayWrite := permit.Txn(txnOfWrites(&pb.PutRequest{Key: tail})) == nil
			if _, err := machine.SequencePosition(v, permit, req.Prefix); (err == nil) != mayRead {
				t.Fatalf("seed %d: reading the position: %v", seed, err)
			}

			if req.Fence && permit.Access().Write([]byte("s/log/"), []byte("s/log0")) == nil {
				writes = &pb.TxnRequest{}
			}
			err = r.apply(machine.Append, marshal(t, req)).Err
			if !mayRead || !mayWrite || permit.Txn(writes) != nil {
				denied++
				if !errors.Is(err, auth.ErrPermissionDenied) {
					t.Fatalf("seed %d: %v was not denied: %v", seed, req, err)
				}
			} else if _, want := applyToSpec(s, req); !sameRejection(err, want) {
				t.Fatalf("seed %d: %v: got %v, want %v", seed, req, err, want)
			} else if r.user == "u" {
				allowed++
			}
		}
		compareState(t, r.m.Publish(), s)
	}
	if allowed < 100 || denied < 100 {
		t.Errorf("%d allowed, %d denied: one outcome is too rare to be tested", allowed, denied)
	}
}
