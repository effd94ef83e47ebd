package spec

import (
	"bytes"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// State is the whole state after some sequence of requests.
type State struct {
	// MaxTxnOps and MinLeaseTTL are limits. New sets them to etcd's defaults.
	MaxTxnOps   int
	MinLeaseTTL int64

	rev        int64 // revision of the last change; 1 in an empty store
	compactRev int64 // -1: never compacted
	keys       map[string]*mvccpb.KeyValue
	past       []*mvccpb.Event // all changes, oldest first
	leases     map[int64]int64 // id → TTL in seconds
	// Maps an expired lease's ID to the Unix time until which the lease is kept.
	suspects map[int64]int64
	quotas   map[string]Quota // by prefix
}

// New returns the empty store.
func New() *State {
	return &State{
		MaxTxnOps:   128,
		MinLeaseTTL: 2,
		rev:         1,
		compactRev:  -1,
		keys:        make(map[string]*mvccpb.KeyValue),
		leases:      make(map[int64]int64),
		suspects:    make(map[int64]int64),
		quotas:      make(map[string]Quota),
	}
}

// Clone returns an independent copy.
func (s *State) Clone() *State {
	c := *s
	c.keys = maps.Clone(s.keys)
	c.leases, c.suspects = maps.Clone(s.leases), maps.Clone(s.suspects)
	c.quotas = maps.Clone(s.quotas)
	// events are immutable; Clip forces the next append to copy the slice
	c.past = slices.Clip(s.past)
	return &c
}

// Rev returns the current revision.
func (s *State) Rev() int64 { return s.rev }

// CompactRev returns the compacted revision, or -1 if there is none.
func (s *State) CompactRev() int64 { return s.compactRev }

// Apply executes a request. It panics on an unsupported request type.
func (s *State) Apply(req proto.Message) (proto.Message, error) {
	switch r := req.(type) {
	case *pb.PutRequest:
		return reply(s.Put(r))
	case *pb.RangeRequest:
		return reply(s.Range(r))
	case *pb.DeleteRangeRequest:
		return reply(s.DeleteRange(r))
	case *pb.TxnRequest:
		return reply(s.Txn(r))
	case *pb.CompactionRequest:
		return reply(s.Compact(r))
	case *pb.LeaseGrantRequest:
		return reply(s.LeaseGrant(r))
	case *pb.LeaseRevokeRequest:
		return reply(s.LeaseRevoke(r))
	}
	panic(fmt.Sprintf("spec: no such request: %T", req))
}

// reply converts a typed response to a proto.Message. On error it returns a nil interface, not an
// interface that holds a nil pointer.
func reply[M proto.Message](m M, err error) (proto.Message, error) {
	if err != nil {
		return nil, err
	}
	return m, nil
}

func (s *State) header() *pb.ResponseHeader { return &pb.ResponseHeader{Revision: s.rev} }

// Len returns the number of live keys.
func (s *State) Len() int { return len(s.keys) }

// Get returns the current version of key, or nil. The caller must not modify it.
func (s *State) Get(key []byte) *mvccpb.KeyValue { return s.keys[string(key)] }

// Keys returns the keys that exist now, in order.
func (s *State) Keys() []*mvccpb.KeyValue { return sorted(s.keys) }

func sorted(keys map[string]*mvccpb.KeyValue) []*mvccpb.KeyValue {
	out := make([]*mvccpb.KeyValue, 0, len(keys))
	for _, k := range slices.Sorted(maps.Keys(keys)) {
		out = append(out, keys[k])
	}
	return out
}

// keysAt returns the keys of a range as of a revision.
func (s *State) keysAt(rev int64, from, end []byte) map[string]*mvccpb.KeyValue {
	keys := make(map[string]*mvccpb.KeyValue)
	for _, e := range s.past {
		switch {
		case e.Kv.ModRevision > rev:
			return keys
		case !contains(from, end, e.Kv.Key):
		case e.Type == mvccpb.Event_DELETE:
			delete(keys, string(e.Kv.Key))
		default:
			keys[string(e.Kv.Key)] = e.Kv
		}
	}
	return keys
}

// Events returns all changes from a revision on, in the order in which a watcher receives them.
// Each includes the key's previous version unless that is compacted. If a key was written more than
// once at the compacted revision, only the last event remains.
func (s *State) Events(from int64) ([]*mvccpb.Event, error) {
	if from < s.compactRev {
		return nil, rpctypes.ErrCompacted
	}
	var out []*mvccpb.Event
	for i, e := range s.past {
		if e.Kv.ModRevision < from || s.isCompacted(i) {
			continue
		}
		shown := &mvccpb.Event{Type: e.Type, Kv: e.Kv}
		// A create event has no previous version.
		if e.Kv.ModRevision-1 >= s.compactRev && e.Kv.CreateRevision != e.Kv.ModRevision {
			shown.PrevKv = s.keysAt(e.Kv.ModRevision-1, e.Kv.Key, nil)[string(e.Kv.Key)]
		}
		out = append(out, shown)
	}
	return out, nil
}

// isCompacted reports whether compaction has removed event i.
func (s *State) isCompacted(i int) bool {
	e := s.past[i]
	if e.Kv.ModRevision != s.compactRev {
		return e.Kv.ModRevision < s.compactRev
	}
	return slices.ContainsFunc(s.past[i+1:], func(later *mvccpb.Event) bool {
		return later.Kv.ModRevision == s.compactRev && bytes.Equal(later.Kv.Key, e.Kv.Key)
	})
}

// Equal reports whether no request can distinguish the two states.
func (s *State) Equal(o *State) bool { return s.dump() == o.dump() }

// Hash returns a hash that is equal for equal states.
func (s *State) Hash() uint64 {
	h := fnv.New64a()
	h.Write([]byte(s.dump()))
	return h.Sum64()
}

// dump returns all observable state as text.
func (s *State) dump() string {
	b := fmt.Appendf(nil, "rev %d compacted %d limits %d %d\n", s.rev, s.compactRev, s.MaxTxnOps, s.MinLeaseTTL)
	for _, id := range slices.Sorted(maps.Keys(s.leases)) {
		b = fmt.Appendf(b, "lease %d ttl %d suspect %d\n", id, s.leases[id], s.suspects[id])
	}
	for _, prefix := range slices.Sorted(maps.Keys(s.quotas)) {
		b = fmt.Appendf(b, "quota %q %v\n", prefix, s.quotas[prefix])
	}
	for _, kv := range sorted(s.keysAt(s.compactRev, []byte{0}, []byte{0})) {
		b = appendKV(b, "base", kv)
	}
	for i, e := range s.past {
		if !s.isCompacted(i) {
			b = appendKV(b, e.Type.String(), e.Kv)
		}
	}
	return string(b)
}

func appendKV(b []byte, label string, kv *mvccpb.KeyValue) []byte {
	return fmt.Appendf(b, "%s %q=%q create %d mod %d version %d lease %d\n",
		label, kv.Key, kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease)
}
