package machine_test

import (
	"encoding/binary"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/testutil/fuzzrand"
)

// The steps of a lease script. Each is an opcode byte followed by varints for the lease and the
// duration.
const (
	leaseGrant = iota
	leaseRevoke
	leaseAttach     // put one of four keys
	leaseDetach     // delete one of the four keys that leaseAttach puts
	leaseExpire     // expire several leases, in this term or another
	leaseCheckpoint // record a lease's remaining TTL, in seconds
	leaseRestart
	leaseSteps
)

func leaseStep(op byte, numbers ...int64) []byte {
	b := []byte{op}
	for _, n := range numbers {
		b = binary.AppendVarint(b, n)
	}
	return b
}

// FuzzLeaseRequests grants, revokes and expires leases of any ID and TTL, and attaches keys to
// them. It checks three things:
//
//   - The machine matches the spec.
//   - An expiry takes effect only in the raft term for which it was issued.
//   - A checkpoint preserves all state, including the leases' remaining times.
func FuzzLeaseRequests(f *testing.F) {
	const most = 1<<63 - 1
	f.Add(slices.Concat(leaseStep(leaseGrant, 7, 60), leaseStep(leaseAttach, 0, 7), leaseStep(leaseAttach, 1, 7), leaseStep(leaseExpire, 1, 2, 7, 8)))
	f.Add(slices.Concat(leaseStep(leaseGrant, 7, 60), leaseStep(leaseAttach, 0, 7), leaseStep(leaseExpire, 2, 1, 7), leaseStep(leaseRestart), leaseStep(leaseRevoke, 7)))
	f.Add(slices.Concat(leaseStep(leaseGrant, -1, most), leaseStep(leaseGrant, -1, 9_000_000_000), leaseStep(leaseCheckpoint, -1, 5), leaseStep(leaseRestart), leaseStep(leaseCheckpoint, -1, 0)))
	f.Add(slices.Concat(leaseStep(leaseGrant, most, -most), leaseStep(leaseGrant, 1, 1), leaseStep(leaseAttach, 3, most), leaseStep(leaseAttach, 3, 1), leaseStep(leaseDetach, 3),
		leaseStep(leaseRevoke, most), leaseStep(leaseRevoke, 0), leaseStep(leaseGrant, 0, 1), leaseStep(leaseCheckpoint, 9, -9), leaseStep(leaseRestart)))
	f.Fuzz(func(t *testing.T, script []byte) {
		p := newPair(t)
		s := fuzzrand.ScriptOf(script, 600)
		left := map[int64]int64{} // each lease's remaining TTL in seconds, as last checkpointed
		own := func(kind machine.Kind, body []byte) error {
			p.index++
			c := machine.Command{Kind: kind, ID: p.index, Member: 1, Body: body}
			res := p.m.Apply(p.index, 1, c.AppendTo(nil), true)
			p.m.EndEntry(p.index, 1)
			return res.Err
		}
		for s.Left() {
			switch s.Next() % leaseSteps {
			case leaseGrant:
				p.apply(machine.LeaseGrant, &pb.LeaseGrantRequest{ID: s.Varint(), TTL: s.Varint()})
			case leaseRevoke:
				p.apply(machine.LeaseRevoke, &pb.LeaseRevokeRequest{ID: s.Varint()})
			case leaseAttach:
				p.apply(machine.Put, &pb.PutRequest{Key: []byte{'a' + byte(s.Varint()&3)}, Lease: s.Varint(), PrevKv: true})
			case leaseDetach:
				p.apply(machine.DeleteRange, &pb.DeleteRangeRequest{Key: []byte{'a' + byte(s.Varint()&3)}})
			case leaseExpire:
				term := uint64(s.Varint())
				ids := make([]int64, s.Varint()&7)
				for i := range ids {
					ids[i] = s.Varint()
				}
				err := own(machine.LeaseExpire, machine.EncodeLeaseExpire(term, ids))
				if (err == nil) != (term == 1) {
					t.Fatalf("an expiry of term %d in term 1: %v", term, err)
				}
				if err == nil {
					p.s.Expire(ids...)
				}
			case leaseCheckpoint:
				id, remaining := s.Varint(), s.Varint()
				if err := own(machine.LeaseCheckpoint, machine.EncodeLeaseCheckpoint(id, remaining)); err != nil {
					t.Fatal(err)
				}
				left[id] = max(remaining, 0)
			case leaseRestart:
				before := p.m.Publish().Hash
				m, err := machine.Restore(machine.Config{}, dump(t, p.m.Publish()))
				if err != nil {
					t.Fatalf("the restored machine's own checkpoint was rejected: %v", err)
				}
				if after := m.Publish().Hash; after != before {
					t.Fatalf("the hash was %x and is %x after a restart", before, after)
				}
				p.m = m
			}
			v := p.m.Publish()
			for id := range left {
				if _, ok := p.s.Lease(id); !ok {
					delete(left, id)
				} else if l, _ := v.Leases.Lookup(id); l.Remaining != left[id] {
					t.Fatalf("lease %d has %d s left, want %d", id, l.Remaining, left[id])
				}
			}
		}
		p.compareState()
	})
}
