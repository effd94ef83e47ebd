package simtest

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"sort"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/replica"
	"github.com/musterhq/muster/core/spec"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// The oracle records the committed history and checks it against the specification. It takes each
// entry from the first member that applies the entry. All other members, reads and watchers are
// then checked against the oracle.
type oracle struct {
	events    [][]change // by revision
	lastIndex uint64     // highest index that any member has applied
	term      uint64     // term of the entry at that index
	compact   int64      // highest compacted revision
	keys      map[string][]change
	written   map[string]int64 // revision of each written value, to detect duplicates

	scratch []change // scratch space for oracle.notified
	got     []change // scratch space for compareState
	body    []byte   // scratch space for checkResult

	wires [][]seenWire // cache of decoded watch events, by revision

	spec     *spec.State
	users    *auth.State
	tokens   map[string]bool // for each token, whether its login was valid
	roster   roster
	history  committedHistory
	entries  []entry                        // by index
	requests map[commandID]submittedRequest // requests that clients submitted
	answers  map[commandID]answer           // the specification's response to each request

	enrollment *spec.Enrollment
}

// An answer is a response or an error.
type answer struct {
	resp proto.Message
	err  error
}

// An entry holds the oracle's record of one log index.
type entry struct {
	applied bool   // applied by at least one member
	data    []byte // contents of the applied entry
	hashed  bool
	hash    uint64 // running hash at this index, from the first member that published it
}

// entry returns the record for index, creating it if necessary.
func (t *oracle) entry(index uint64) *entry {
	if n := int(index) + 1; n > len(t.entries) {
		t.entries = slices.Grow(t.entries, n-len(t.entries))[:n]
	}
	return &t.entries[index]
}

// A commandID identifies a command. IDs are unique only within a member.
type commandID struct{ member, id uint64 }

// A change is an event, reduced to the fields that a watcher receives.
type change struct {
	rev        int64
	key, value []byte
	deleted    bool
	lease      int64
	prev       []byte // previous value, or nil if absent or unknown
	created    int64
	version    int64
}

func (c change) String() string {
	if c.deleted {
		return fmt.Sprintf("delete %s", c.key)
	}
	return fmt.Sprintf("put %s=%s", c.key, c.value)
}

func (c change) equal(o change) bool {
	return bytes.Equal(c.key, o.key) && bytes.Equal(c.value, o.value) && c.deleted == o.deleted &&
		c.lease == o.lease && c.created == o.created && c.version == o.version
}

func (t *oracle) init() {
	t.keys, t.written = map[string][]change{}, map[string]int64{}
	t.requests, t.answers = map[commandID]submittedRequest{}, map[commandID]answer{}
	t.spec, t.users, t.tokens = spec.New(), auth.New(), map[string]bool{}
	t.enrollment = spec.NewEnrollment()
}

// notified receives the events that a member is about to send to its watchers. It records the
// events of revisions that it has not seen before. It compares all other events with the recorded
// ones.
func (t *oracle) notified(w *World, m *member, rev int64, events []mvcc.Event) {
	for len(events) > 0 {
		rev := events[0].Rev
		cs := t.scratch[:0]
		for len(events) > 0 && events[0].Rev == rev {
			cs = append(cs, changeOfEvent(&events[0]))
			events = events[1:]
		}
		t.scratch = cs
		for int64(len(t.events)) <= rev {
			t.events = append(t.events, nil)
		}
		if t.events[rev] == nil {
			cs = cloneChanges(cs)
			t.events[rev] = cs
			t.recordRevision(w, m, cs)
			continue
		}
		if !equalChanges(t.events[rev], cs) {
			w.fail("%s has %v at revision %d, but another member had %v", m.name, cs, rev, t.events[rev])
			return
		}
	}
	if last := int64(len(t.events)) - 1; m.n.View().Index == t.lastIndex && last > rev {
		w.fail("%s is at revision %d after index %d, but another member reached revision %d", m.name, rev, t.lastIndex, last)
	}
}

// recordRevision checks the changes of a new revision and adds them to the keys' histories.
func (t *oracle) recordRevision(w *World, m *member, cs []change) {
	for i, c := range cs {
		key := string(c.key)
		prev := t.at(key, c.rev-1)
		switch {
		case (prev == nil) != (c.prev == nil), prev != nil && !bytes.Equal(prev.value, c.prev):
			w.fail("%s: the event at revision %d gives %s the previous value %q, want %v", m.name, c.rev, key, c.prev, prev)
		case c.deleted && prev == nil && !slices.ContainsFunc(cs[:i], func(o change) bool { return string(o.key) == key }):
			w.fail("%s: revision %d deletes %s, which does not exist", m.name, c.rev, key)
		}
		if !c.deleted {
			id := key + "=" + string(c.value)
			if at := t.written[id]; at != 0 && !isMark(key) && !mayRepeat(key) {
				w.fail("%s: %s is written at revision %d and again at %d", m.name, id, at, c.rev)
			}
			t.written[id] = c.rev
		}
		t.keys[key] = append(t.keys[key], c)
	}
}

// at returns the state of key at rev, or nil if it did not exist.
func (t *oracle) at(key string, rev int64) *change {
	h := t.keys[key]
	i := sort.Search(len(h), func(i int) bool { return h[i].rev > rev })
	if i == 0 || h[i-1].deleted {
		return nil
	}
	return &h[i-1]
}

func equalChanges(a, b []change) bool { return slices.EqualFunc(a, b, change.equal) }

// applying is called before a member applies a task. It applies an entry to the specification if
// this member is the first to apply that entry. Otherwise it checks that the entry matches what the
// other members applied.
func (t *oracle) applying(w *World, m *member, task *replica.ApplyTask) {
	for _, e := range task.Entries {
		index := e.GetIndex()
		at := t.entry(index)
		if at.applied {
			if !bytes.Equal(at.data, e.GetData()) {
				w.fail("%s applies a different entry at index %d than another member did", m.name, index)
			}
			continue
		}
		if index <= t.lastIndex {
			w.fail("%s is the first to apply index %d, but %d has already been applied", m.name, index, t.lastIndex)
		}
		if e.GetType() == raftpb.EntryType_EntryNormal && len(e.GetData()) == 0 && e.GetTerm() == t.term {
			w.fail("%s: index %d is empty and not the first of term %d: raft dropped a configuration change", m.name, index, t.term)
		}
		at.applied, at.data = true, bytes.Clone(e.GetData())
		t.lastIndex, t.term = index, e.GetTerm()
		if e.GetType() == raftpb.EntryType_EntryNormal {
			t.replay(w, m, e)
		} else {
			t.reconfigure(w, m, e)
		}
	}
}

// replay applies an entry to the specification.
func (t *oracle) replay(w *World, m *member, e *raftpb.Entry) {
	w.stats.Replayed++
	for c, err := range machine.Commands(e.GetData()) {
		if err != nil {
			w.fail("%s: entry %d: %v", m.name, e.GetIndex(), err)
			return
		}
		if c.Kind == machine.MemberAttributes {
			if err := t.roster.setAttributes(e.GetIndex(), c.Decode().Body); err != nil {
				w.fail("%s: entry %d: %v", m.name, e.GetIndex(), err)
			}
		}
		if c.Kind == machine.BeginHistory {
			t.history.begin(e.GetIndex(), c.Decode().Body)
		}
		w.writes.applied(w, &c)
		if c.Kind != machine.Noop {
			t.applyCommand(w, e.GetTerm(), &c)
		}
	}
}

// A submittedRequest is a request that was submitted to a member.
type submittedRequest struct {
	req  proto.Message
	body []byte // encoding of req
}

// submit records a request that is about to be proposed and returns its encoding.
func (t *oracle) submit(id commandID, req proto.Message) []byte {
	body, err := proto.Marshal(req)
	if err != nil {
		panic(err)
	}
	t.requests[id] = submittedRequest{req, body}
	return body
}

// applyCommand applies a command to the specification and records the answer.
func (t *oracle) applyCommand(w *World, term uint64, c *machine.Encoded) {
	body := c.Decode().Body
	if c.Kind == machine.LeaseExpire {
		t.expire(body, term)
		return
	}
	if c.Kind == machine.LeaseSuspect {
		t.suspect(w, body, term)
		return
	}
	if c.Kind == machine.Authenticate {
		by := c.Decode()
		t.tokens[string(body)] = t.users.Enabled && by.AuthRevision == t.users.Revision && t.users.User(by.User) != nil
		return
	}
	id := commandID{c.Member, c.ID}
	if c.Kind == machine.Enrollment {
		t.answers[id] = t.changeEnrollment(w, c.Decode())
		return
	}
	a, ok := t.requests[id]
	if !ok {
		return // no client submitted this command; the member proposed it itself
	}
	if !bytes.Equal(a.body, body) {
		w.fail("the log has %x for command %d of member %x, which was %v", body, c.ID, c.Member, a.req)
		return
	}
	if refused, done := t.authorized(c.Decode(), a.req); done {
		t.answers[id] = refused
		return
	}
	if answer, ok := t.applyHostLease(w, c.Decode(), a.req); ok {
		t.answers[id] = answer
		return
	}
	if c.Kind == machine.SetQuota || c.Kind == machine.RemoveQuota {
		t.answers[id] = t.changeQuota(c.Kind, body)
		return
	}
	if r, ok := a.req.(*musterpb.AppendRequest); ok {
		t.answers[id] = t.append(r)
		return
	}
	resp, err := t.spec.Apply(a.req)
	if errors.Is(err, spec.ErrQuotaExceeded) {
		w.stats.Seen["write over a prefix quota"]++
	}
	t.answers[id] = answer{resp, err}
	if r, ok := a.req.(*pb.CompactionRequest); ok && err == nil {
		t.compact = max(t.compact, r.Revision)
	}
}

// expire applies a lease expiry, unless the term in which it was proposed differs from the term of
// its log entry.
func (t *oracle) expire(body []byte, term uint64) {
	var of uint64
	var ids []int64
	for len(body) > 0 {
		num, typ, n := protowire.ConsumeTag(body)
		if n < 0 || typ != protowire.VarintType {
			return
		}
		v, m := protowire.ConsumeVarint(body[n:])
		if m < 0 {
			return
		}
		body = body[n+m:]
		if num == 1 {
			of = v
		} else {
			ids = append(ids, int64(v))
		}
	}
	if of != term {
		return
	}
	ids = slices.DeleteFunc(ids, func(id int64) bool { _, ok := t.spec.Lease(id); return !ok })
	if len(ids) > 0 {
		t.spec.Expire(ids...)
	}
}

// applied compares a member's hash with the hashes of other members at the same index. If the
// specification is at that index, it also compares the member with the specification.
func (t *oracle) applied(w *World, m *member) {
	v := m.n.View()
	at := t.entry(v.Index)
	if at.hashed && at.hash != v.Hash {
		w.fail("%s has hash %016x at index %d, another member had %016x", m.name, v.Hash, v.Index, at.hash)
	}
	at.hashed, at.hash = true, v.Hash
	t.history.check(w, m)
	if v.Index != t.lastIndex {
		return
	}
	if rev := v.KV.Rev(); rev != t.spec.Rev() || v.KV.CompactRev() != t.spec.CompactRev() {
		w.fail("%s is at revision %d (compacted %d) after index %d, but the specification is at %d (%d)",
			m.name, rev, v.KV.CompactRev(), v.Index, t.spec.Rev(), t.spec.CompactRev())
		return
	}
	if v.Index%16 == 0 {
		t.compareState(w, m)
	}
}

// compareState compares a member with the specification, key by key. Both must be at the same
// index.
func (t *oracle) compareState(w *World, m *member) {
	w.stats.States++
	got := t.got[:0]
	err := m.n.View().KV.RangeEach(mvcc.RangeOptions{Key: []byte{0}, End: []byte{0}}, func(r mvcc.Record) bool {
		got = append(got, changeOf(r))
		return true
	})
	t.got = got
	same := err == nil && len(got) == t.spec.Len()
	for i := 0; same && i < len(got); i++ {
		kv := t.spec.Get(got[i].key)
		same = kv != nil && got[i].rev == kv.GetModRevision() && got[i].equal(changeOfKV(kv, false)) &&
			(i == 0 || bytes.Compare(got[i-1].key, got[i].key) < 0)
	}
	if !same {
		w.fail("%s holds %v after index %d, but the specification has %v", m.name, got, m.n.View().Index, t.spec.Keys())
	}
	leases := m.n.View().Leases
	same = leases.Len() == len(t.spec.Leases())
	for l := range leases.Each {
		ttl, ok := t.spec.Lease(l.ID)
		same = same && ok && ttl == l.TTL && t.spec.Suspects()[l.ID] == l.Suspect && slices.EqualFunc(leases.Keys(l.ID), t.spec.LeaseKeys(l.ID), bytes.Equal)
	}
	t.checkOldRevision(w, m)
	t.compareQuotas(w, m)
	t.compareEnrollment(w, m)
	if !same {
		w.fail("%s holds different leases after index %d than the specification: %v", m.name, m.n.View().Index, t.spec.Leases())
	}
}

// checkResult compares the result of a command with the specification's answer.
func (t *oracle) checkResult(w *World, m *member, res *machine.Result) {
	id := commandID{m.id, res.ID}
	want, ok := t.answers[id]
	if !ok {
		return
	}
	delete(t.answers, id)
	if !sameError(res.Err, want.err) {
		w.fail("%s responded to a command with (%x, %v), but the specification returns (%v, %v)", m.name, res.Body, res.Err, want.resp, want.err)
		return
	}
	if want.resp == nil || want.err != nil {
		return
	}
	withoutHeader(want.resp)
	var err error
	if t.body, err = (proto.MarshalOptions{}).MarshalAppend(t.body[:0], want.resp); err == nil && bytes.Equal(t.body, res.Body) {
		return // fast path; if the bytes differ, the decoded messages may still be equal
	}
	got := want.resp.ProtoReflect().New().Interface()
	if err := proto.Unmarshal(res.Body, got); err != nil {
		w.fail("%s: malformed answer: %v", m.name, err)
		return
	}
	if !proto.Equal(got, want.resp) {
		w.fail("%s responded with %v, but the specification returns %v", m.name, got, want.resp)
	}
}

// sameError reports whether a member's error corresponds to the specification's etcd error.
func sameError(got, want error) bool {
	if refusal, ok := errors.AsType[*enroll.Refusal](want); ok {
		return sameRefusal(got, refusal)
	}
	// The specification's auth errors wrap Muster's own sentinel errors.
	if cause := errors.Unwrap(want); cause != nil {
		if sentinel := errors.Unwrap(cause); sentinel != nil { // it names an identity
			return errors.Is(got, sentinel) && got.Error() == cause.Error()
		}
		return errors.Is(got, cause)
	}
	for _, pair := range [...]struct{ ours, etcds error }{
		{nil, nil},
		{lease.ErrNotFound, rpctypes.ErrLeaseNotFound},
		{lease.ErrExists, rpctypes.ErrLeaseExist},
		{mvcc.ErrCompacted, rpctypes.ErrCompacted},
		{mvcc.ErrFutureRev, rpctypes.ErrFutureRev},
		{machine.ErrQuotaExceeded, spec.ErrQuotaExceeded},
		{machine.ErrQuotaInvalid, spec.ErrQuotaInvalid},
		{machine.ErrQuotaNotFound, spec.ErrQuotaNotFound},
	} {
		if errors.Is(want, pair.etcds) {
			return errors.Is(got, pair.ours)
		}
	}
	return false
}

func withoutHeader(resp proto.Message) {
	switch r := resp.(type) {
	case *pb.PutResponse:
		r.Header = nil
	case *pb.TxnResponse:
		r.Header = nil
	case *musterpb.AppendResponse: // it has none
	default:
		m := r.ProtoReflect()
		m.Clear(m.Descriptor().Fields().ByNumber(1))
	}
}

// read checks the values of keys in a view against the committed history.
func (t *oracle) read(w *World, m *member, view *machine.View, minRev int64, keys []string) {
	w.stats.Reads++
	rev := view.KV.Rev()
	if rev < minRev {
		w.fail("%s: a linearizable read shows revision %d, but %d had been acknowledged or shown before it began", m.name, rev, minRev)
		return
	}
	w.shown = max(w.shown, rev)
	for _, key := range keys {
		got, ok := view.KV.Get([]byte(key))
		want := t.at(key, rev)
		if ok != (want != nil) || ok && !want.equal(changeOf(got)) {
			w.fail("%s: a read at revision %d shows %q=%q, want %v", m.name, rev, key, got, want)
			return
		}
	}
}

// changeOfEvent converts an event. The result shares the event's memory.
func changeOfEvent(e *mvcc.Event) change {
	c := changeOf(e.KV)
	c.rev, c.deleted = e.Rev, e.Delete
	if e.Prev != nil {
		if c.prev = e.Prev.Value(); c.prev == nil {
			c.prev = []byte{} // an empty value is not an absent one
		}
	}
	return c
}

// cloneChanges returns a deep copy of cs, with all byte slices in one allocation.
func cloneChanges(cs []change) []change {
	size := 0
	for i := range cs {
		size += len(cs[i].key) + len(cs[i].value) + len(cs[i].prev)
	}
	memory := make([]byte, 0, size)
	own := func(b []byte) []byte {
		if b == nil {
			return nil
		}
		at := len(memory)
		memory = append(memory, b...)
		return memory[at:len(memory):len(memory)]
	}
	cs = slices.Clone(cs)
	for i := range cs {
		c := &cs[i]
		c.key, c.value, c.prev = own(c.key), own(c.value), own(c.prev)
	}
	return cs
}

func changeOf(r mvcc.Record) change {
	kv := r.Decode()
	return change{
		rev: kv.ModRevision, key: kv.Key, value: kv.Value, lease: kv.Lease,
		created: kv.CreateRevision, version: kv.Version,
	}
}

func changeOfKV(kv *mvccpb.KeyValue, deleted bool) change {
	return change{
		rev: kv.GetModRevision(), key: kv.GetKey(), value: kv.GetValue(), deleted: deleted, lease: kv.GetLease(),
		created: kv.GetCreateRevision(), version: kv.GetVersion(),
	}
}

// A tap intercepts a member's watch events and passes them to the oracle before the watch hub
// receives them.
type tap struct{ m *member }

func (t *tap) Notify(rev int64, events []mvcc.Event) {
	t.m.w.oracle.notified(t.m.w, t.m, rev, events)
	t.m.hub.Notify(rev, events)
}

func (t *tap) Reset(rev int64) {
	t.m.w.stats.Seen["checkpoint installed"]++
	t.m.hub.Reset(rev)
}
