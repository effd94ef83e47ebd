package keysync

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"iter"
	"strconv"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/consulstate"
)

// SystemPrefix holds Muster's own records, such as the service registry.
const SystemPrefix = keyspace.Root

// flagsPrefix is where package registrar/consul stores a key's flags. They are valid only if they
// were written at the same revision as the key.
const flagsPrefix = keyspace.ConsulFlags

// isConsulKey reports whether Consul's API can see the key, or keys with the prefix.
func isConsulKey(key string) bool { return !strings.HasPrefix(key, "/") }

// An entry is a key in one state.
type entry struct {
	key      string
	value    []byte
	flags    uint64 // Consul's flags
	revision int64  // of the last modification; 0 in a file
	created  int64  // the revision of the creation; 0 in a file
	lease    int64
	v2       bool // written through the v2 API
	// held is set if a Consul session holds the key, and ephemeral if the key ends with that session.
	held, ephemeral bool
}

func (e *entry) leased() bool { return e.lease != 0 }

// sameContent reports whether two entries differ at most in their revisions. A nil entry is a key
// that does not exist.
func sameContent(a, b *entry) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.leased() == b.leased() && a.flags == b.flags && bytes.Equal(a.value, b.value)
}

// sameVersion is like sameContent, but also compares the revisions.
func sameVersion(a, b *entry) bool {
	return sameContent(a, b) && (a == nil || a.revision == b.revision)
}

// A State is the content of a store at one revision.
type State struct {
	revision  int64
	unrelated bool // the revisions are those of another cluster
	inCluster bool // it is read from the cluster's history
	scan      func(ctx context.Context, key, end []byte, yield func(*mvccpb.KeyValue) bool) error
}

// At returns the cluster's state at a revision, which must be positive.
func (c Cluster) At(revision int64) State {
	scan := func(ctx context.Context, key, end []byte, yield func(*mvccpb.KeyValue) bool) error {
		return c.scan(ctx, revision, key, end, yield)
	}
	return State{revision: revision, inCluster: true, scan: scan}
}

// FromView returns the state in a view, at the given revision or, if that is 0, the view's own.
func FromView(v *machine.View, revision int64) State {
	if revision == 0 {
		revision = v.KV.Rev()
	}
	return State{revision: revision, scan: func(_ context.Context, key, end []byte, yield func(*mvccpb.KeyValue) bool) error {
		var decodeErr error
		err := v.KV.RangeEach(mvcc.RangeOptions{Key: key, End: end, Rev: revision}, func(r mvcc.Record) bool {
			kv := new(mvccpb.KeyValue)
			decodeErr = proto.Unmarshal(r, kv)
			return decodeErr == nil && yield(kv)
		})
		if decodeErr != nil {
			return fmt.Errorf("cannot decode a stored key: %w", decodeErr)
		}
		return err
	}}
}

// Revision returns the state's revision.
func (s State) Revision() int64 { return s.revision }

// Unrelated returns s marked as the state of another cluster, whose revisions are not comparable.
func (s State) Unrelated() State {
	s.unrelated = true
	return s
}

// A listing is the part of a state under one prefix.
type listing struct {
	// each calls yield for each entry in key order.
	each func(yield func(entry) bool) error
	// expiring holds the marker keys of the v2 directories with a TTL that enclose the prefix or
	// that each has passed.
	expiring map[string]bool
	// flags holds the stored flags of each key, including those that are no longer valid.
	flags       map[string]entry
	flagsHidden bool // the caller may not read Consul's flags
}

// merge calls visit for each key of any listing, in key order, until it returns false. visit gets
// each listing's entry, or nil where the key does not exist, and must not keep them. If progress is
// not nil, it is called regularly with the number of keys.
func merge(listings []*listing, progress func(keys int), visit func(key string, entries []*entry) bool) error {
	type cursor struct {
		next func() (entry, bool)
		head entry
		more bool
	}
	var err error
	cursors, entries := make([]cursor, len(listings)), make([]*entry, len(listings))
	for i, l := range listings {
		next, stop := iter.Pull(func(yield func(entry) bool) { err = cmp.Or(l.each(yield), err) })
		defer stop()
		cursors[i].next, entries[i] = next, &cursors[i].head
	}
	for keys := 1; ; keys++ {
		key, found := "", false
		for i := range cursors {
			c := &cursors[i]
			if entries[i] != nil && err == nil {
				c.head, c.more = c.next()
			}
			if c.more && (!found || c.head.key < key) {
				key, found = c.head.key, true
			}
		}
		if err != nil || !found {
			return err
		}
		for i := range cursors {
			entries[i] = nil
			if cursors[i].more && cursors[i].head.key == key {
				entries[i] = &cursors[i].head
			}
		}
		if !visit(key, entries) {
			return nil
		}
		if keys%1024 == 0 && progress != nil {
			progress(keys)
		}
	}
}

// expiringDir returns the marker of the innermost v2 directory with a TTL that contains key, or "".
func (l *listing) expiringDir(key string) string {
	for i := len(key) - 2; i > 0 && len(l.expiring) > 0; i-- {
		if key[i] == '/' && l.expiring[key[:i+1]] {
			return key[:i+1]
		}
	}
	return ""
}

// flagsSize returns the size of the key and value that store the flags of key, or 0 if there are none.
func (l *listing) flagsSize(key string) int64 {
	f, ok := l.flags[key]
	if !ok {
		return 0
	}
	return int64(len(flagsPrefix) + len(key) + len(f.value))
}

func (l *listing) noteDir(kv *mvccpb.KeyValue) bool {
	if kv.Lease != 0 && strings.HasSuffix(string(kv.Key), "/") && machine.OriginOf(kv) != 0 {
		l.expiring[string(kv.Key)] = true
	}
	return true
}

// maxV2Depth is the greatest number of segments in a v2 path.
const maxV2Depth = 128

// list returns the keys under prefix, with their Consul flags and locks.
func (s State) list(ctx context.Context, prefix string) (*listing, error) {
	return s.listSelected(ctx, prefix, prefixRange)
}

// listSelected is like list, for the keys that a selector makes of prefix.
func (s State) listSelected(ctx context.Context, prefix string, keys selector) (*listing, error) {
	l := &listing{expiring: map[string]bool{}, flags: map[string]entry{}}
	for i, depth := 1, 0; i < len(prefix)-1 && prefix[0] == '/' && depth < maxV2Depth; i++ {
		if prefix[i] != '/' {
			continue
		}
		depth++
		// A caller needs no permission for the directories above the prefix.
		if err := s.scan(ctx, []byte(prefix[:i+1]), nil, l.noteDir); err != nil && !isDenied(err) {
			return nil, err
		}
	}
	if isConsulKey(prefix) {
		key, end := keys(flagsPrefix + prefix)
		err := s.scan(ctx, key, end, func(kv *mvccpb.KeyValue) bool {
			n, _ := strconv.ParseUint(string(kv.Value), 10, 64) // Consul's API ignores the error too
			l.flags[string(kv.Key[len(flagsPrefix):])] = entry{value: kv.Value, flags: n, revision: kv.ModRevision}
			return true
		})
		if l.flagsHidden = isDenied(err); err != nil && !l.flagsHidden {
			return nil, err
		}
	}
	locks, err := s.heldLocks(ctx, prefix, keys)
	if err != nil {
		return nil, err
	}
	l.each = func(yield func(entry) bool) error {
		key, end := keys(prefix)
		return s.scan(ctx, key, end, func(kv *mvccpb.KeyValue) bool {
			l.noteDir(kv)
			e := entry{
				key: string(kv.Key), value: kv.Value, revision: kv.ModRevision, created: kv.CreateRevision,
				lease: kv.Lease, v2: machine.OriginOf(kv).Kind() != 0,
			}
			if f := l.flags[e.key]; f.revision == e.revision && isConsulKey(e.key) {
				e.flags = f.flags
			}
			lock := locks[e.key].For(kv.CreateRevision)
			e.held, e.ephemeral = lock.Session != "", lock.Delete
			// Flags are part of their key's entry, if the prefix can contain that key.
			return prefix == "" && strings.HasPrefix(e.key, flagsPrefix) || yield(e)
		})
	}
	return l, nil
}

// heldLocks returns the lock records that name a holder, for the Consul keys under prefix.
func (s State) heldLocks(ctx context.Context, prefix string, keys selector) (map[string]consulstate.Lock, error) {
	locks := map[string]consulstate.Lock{}
	if !isConsulKey(prefix) {
		return locks, nil
	}
	key, end := keys(keyspace.ConsulLocks + prefix)
	err := s.scan(ctx, key, end, func(kv *mvccpb.KeyValue) bool {
		if l, err := consulstate.DecodeLock(kv.Value, kv.ModRevision); err == nil && l.Session != "" {
			locks[string(kv.Key[len(keyspace.ConsulLocks):])] = l
		}
		return true
	})
	if isDenied(err) { // a cluster that has locks lets the readers of a key read its record
		return locks, nil
	}
	return locks, err
}
