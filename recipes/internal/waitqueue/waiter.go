package waitqueue

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// Config describes a waiter.
type Config struct {
	Session *sdk.Session
	Prefix  string // ends in a slash
	Value   []byte
	// Lane is the sub-prefix under which the waiter's key is created. WaitsFor is the sub-prefix
	// whose older keys block the waiter. Each of the two may be empty to mean the whole queue.
	// Members list the queue as a lock only if Lane is empty or ends in a slash.
	Lane, WaitsFor string
	// Wait, if set, replaces the default way of waiting, which is to block until the key is first
	// in the queue.
	Wait func(context.Context, *Waiter) error
	// Shared makes all acquisitions by one session use the same key, as etcd's clients do.
	Shared bool
	// Borrowed means that the lease belongs to a remote caller and outlives the session. The key
	// then does not disappear with the session, so a failed call deletes it even after the session
	// has ended.
	Borrowed bool
	// Grants, if set, lets a session acquire its shared key again without rewriting the key.
	Grants *Grants
	// Strict makes Enter fail if a key ahead of the waiter has no lease, instead of waiting for
	// that key to be deleted.
	Strict bool
	// NoWait makes Enter fail during an outage instead of waiting for the outage to end.
	NoWait bool
	// Park attaches the waiter's key to a short lease until the key is first in the queue. A waiter
	// that is disconnected or loses its permission then blocks others only for ParkTTL, instead of
	// for its session's TTL.
	Park bool
	// Private means that the caller has the session to itself, and closes it afterwards unless the
	// waiter is settled. No other call can then share the waiter's key, NAME/LEASE.
	Private bool
	// Remote means that a server waits on behalf of a remote caller. It implies Park, and the key
	// gets a short lease of its own, because the server's client acts for many users. The server
	// must have granted the session's lease for this one request, and must revoke it if that fails.
	Remote bool
	// Foreign, if set, is called before the default way of waiting blocks on a key of another name;
	// see await.IsForeign.
	Foreign func(key string)

	first **Waiter // if set, receives the first waiter that is made from this Config
}

// A Waiter is one key in the wait queue.
type Waiter struct {
	cfg Config
	Key string
	Rev int64 // create revision, which orders the queue
	Mod int64 // last known mod revision

	// Value is the key's value when the waiter joined. For a shared key, another call may have set
	// it.
	Value []byte
	// Header is the header of the response that showed that the key is first in the queue.
	Header sdk.Header

	lease int64  // the lease that the key was last seen on
	head  sdk.KV // the first key in the queue; set only if the transaction to create p.Key failed
	front bool   // no older key was in the queue when this key was created
	found bool   // the shared key was created by an earlier call
	// ahead, if it has results, is what the creation of the key read in place of readAhead.
	ahead sdk.TxnResult
	// unique is set if no other waiter will ever have a key of the same name.
	unique bool
	// Number of create requests whose outcome is unknown and that may still be executed.
	doubts int
	// Name of a key that, once it exists, makes delayed create requests fail. Empty if there is no
	// such key.
	fence string
	// joined is set if this call rewrote an existing shared key to register as a waiter. See the
	// method join.
	joined  bool
	parking parking        // used if the key is not shared and has to wait
	marking marking        // used if the key is shared and has to wait
	stalls  *stallDetector // runs while this call may still have to delete its shared key

	removals atomic.Int32 // attempts to delete the key
	missing  atomic.Bool  // the first attempt to delete the key found that it was already gone
	released atomic.Bool  // the first attempt to delete the held key was confirmed
	exposed  atomic.Bool  // the holder may know the session's lease
}

func newWaiter(c Config) *Waiter {
	p := &Waiter{cfg: c, lease: c.Session.Lease(), unique: !c.Shared}
	if c.first != nil && *c.first == nil {
		*c.first = p
	}
	if c.Shared {
		p.Key, _ = c.sharedKeys()
		// A private session is used by only one call, so its key is not really shared.
		p.cfg.Shared = !c.Private
		return p
	}
	name := Nonce(c.Session)
	p.Key, p.fence = c.Prefix+c.Lane+name, fenceKey(c, name)
	return p
}

// nonces is a counter for unique key names, with a random start. Consecutive keys are neighbours in
// the store's index, which makes them cheaper to write than random ones.
var nonces = func() *atomic.Uint64 {
	n := new(atomic.Uint64)
	n.Store(rand.Uint64())
	return n
}()

// Nonce returns a unique name made of the session's lease ID and a counter value.
func Nonce(s *sdk.Session) string {
	var number [8]byte
	binary.BigEndian.PutUint64(number[:], nonces.Add(1))
	name := strconv.AppendInt(make([]byte, 0, 40), s.Lease(), 16)
	return string(hex.AppendEncode(append(name, '-'), number[:]))
}

// SkipWait is a Config.Wait for recipes whose keys do not block each other.
func SkipWait(context.Context, *Waiter) error { return nil }

// Enter adds a key to the queue and blocks until that key is first, even through an outage. If
// Enter fails, it deletes the key.
//
// A waiting key may expire if it is on a short lease (see Config.Park). Enter then rejoins the
// queue at the end, with a new key name. A shared key on a private session cannot be renamed, so in
// that case Enter returns sdk.ErrSessionLost.
func Enter(ctx context.Context, c Config) (*Waiter, error) {
	for {
		p := newWaiter(c)
		served, err := p.acquire(ctx, func(ctx context.Context) error {
			for {
				err := p.enter(ctx)
				// Another call that shares the key may have given up and deleted the key. In that
				// case, start over.
				if !c.Borrowed || !p.found || !errors.Is(err, ErrGone) || ctx.Err() != nil {
					return err
				}
				p.unmark()
				p.joined = false
				p.Key, _ = c.sharedKeys() // the deleted key may have been the twin
			}
		})
		if !errors.Is(err, errExpired) {
			return served, err
		}
		// A shared key on a private session cannot rejoin the queue. It is named after its lease,
		// so the new key would have the same name. A delayed deletion of the expired key could then
		// delete the new key.
		if c.Shared && !p.cfg.Shared {
			return nil, fmt.Errorf("%w: %w", sdk.ErrSessionLost, err)
		}
	}
}

// enter creates the waiter's key and waits for its turn. If the key is shared and another call has
// already created it, enter uses the existing key.
func (p *Waiter) enter(ctx context.Context) error {
	err := p.create(ctx)
	if err == nil {
		err = p.join(ctx)
	}
	switch {
	case err != nil:
	case p.cfg.Wait != nil:
		err = p.cfg.Wait(ctx, p)
	case !p.front:
		err = p.wait(ctx)
	}
	if err != nil {
		return err
	}
	return p.adopt(ctx)
}

// adopt makes it safe to hold a shared key that another call created. If that call has failed, its
// request to delete the key may arrive at any time. That request deletes the key only if the key
// was never rewritten, so adopt rewrites it.
func (p *Waiter) adopt(ctx context.Context) error {
	if !p.found || p.Mod != p.Rev || p.cfg.Grants.contains(p) {
		return nil
	}
	if len(p.cfg.Value) == 0 {
		return p.attach(ctx)
	}
	// Write the value now, so that an election candidate needs no second write.
	p.Value = p.cfg.Value
	return p.Update(ctx, p.Value)
}

// EnterIfEmpty joins the queue only if no other key would block the new key. Otherwise it returns
// ErrTaken and changes nothing.
func EnterIfEmpty(ctx context.Context, c Config) (*Waiter, error) {
	c.NoWait = true
	p := newWaiter(c)
	return p.acquire(ctx, func(ctx context.Context) error {
		if err := p.create(ctx, sdk.CmpCreate(c.Prefix+c.WaitsFor, "=", 0).WithPrefix()); err != nil {
			return err
		}
		switch {
		case p.front:
			return p.adopt(ctx)
		case p.head.Lease == 0:
			return fmt.Errorf("%w: %w", ErrTaken, CheckLeased(p.head))
		}
		return &Blocked{Key: p.head.Key, Err: ErrTaken}
	})
}

// acquire calls the function "get" with a context that ends when either ctx or the session ends. If
// that function fails, acquire removes the waiter's key.
func (p *Waiter) acquire(ctx context.Context, get func(context.Context) error) (*Waiter, error) {
	s := p.cfg.Session
	ctx, cancel := Join(ctx, s)
	defer cancel()
	if p.cfg.Shared {
		p.stalls = startStallDetector()
		defer p.stalls.stop()
		defer p.unmark()
	}
	err := cmp.Or(s.Err(), context.Cause(ctx))
	if err == nil {
		err = get(ctx)
	}
	if err == nil && p.parked() {
		err = p.attach(ctx)
	}
	if errors.Is(err, ErrGone) && p.expired(ctx) {
		err = errExpired
	}
	if errors.Is(err, ErrGone) && !p.cfg.Borrowed {
		// The key may have been deleted with its lease before the session noticed.
		_, leaseErr := s.Client().TimeToLive(ctx, s.Lease(), false)
		s.Heed(leaseErr)
		if errors.Is(s.Err(), sdk.ErrSessionLost) {
			p.cleanUp(ctx)
			return nil, fmt.Errorf("%w: %w", errGoneWithLease, s.Err())
		}
	}
	s.Heed(err)
	if ctx.Err() != nil {
		err = withContextError(ctx, cmp.Or(err, ctx.Err()))
	}
	// The loss of the session takes precedence over any result.
	if err = cmp.Or(s.Err(), err); err != nil {
		p.cleanUp(ctx)
		return nil, err
	}
	p.unpark()
	p.recordWait()
	p.cfg.Grants.add(p)
	return p, nil
}

// Join returns a context that ends when ctx or the session does.
func Join(ctx context.Context, s *sdk.Session) (context.Context, context.CancelFunc) {
	return JoinContext(ctx, s.Context())
}

// JoinContext returns a child of ctx. The child also ends when the second context ends, and then
// has that context's cause.
func JoinContext(ctx, other context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(other, func() { cancel(context.Cause(other)) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// creation returns a transaction that puts the waiter's key if it has none and the conditions hold.
// Otherwise the transaction reads the head of the queue, and then each key that may be the waiter's.
func (p *Waiter) creation(when []sdk.Cmp) sdk.Txn {
	own := []string{p.Key}
	if p.cfg.Shared {
		key, twin := p.cfg.sharedKeys()
		own = []string{key, twin}
	}
	// Counting the keys is enough: a new key has the highest create revision, so it is first only
	// if no other key exists. On etcd, a sorted read would visit every key that the queue has had
	// since the last compaction.
	count := sdk.OpGet(p.cfg.Prefix+p.cfg.WaitsFor, sdk.WithPrefix(), sdk.WithLimit(1), sdk.WithKeysOnly())
	// A member reserves memory for the larger branch, and the head's value may be large. Only a
	// conditional creation needs the head's lease, which etcd omits along with the value.
	head := p.getHead(sdk.WithKeysOnly())
	if len(when) > 0 {
		head = p.getHead()
	}
	t := sdk.Txn{
		If:   when,
		Then: []sdk.Op{sdk.OpPut(p.Key, p.cfg.Value, sdk.WithLease(p.cfg.Session.Lease())), count},
		Else: []sdk.Op{head},
	}
	// A call that may have to wait needs to know for whom, and reading that here saves a request.
	// Only a member is fast enough at it to be asked when the queue may well be empty.
	if len(when) == 0 && p.cfg.Wait == nil && p.onMuster() {
		t.Then = []sdk.Op{p.getFirst(sdk.Descending, sdk.WithKeysOnly()), t.Then[0], head}
	}
	for _, key := range own {
		t.If = append(t.If, sdk.CmpCreate(key, "=", 0))
		t.Else = append(t.Else, sdk.OpGet(key))
	}
	return t
}

// create puts the waiter's key if the given conditions hold. From the response, it determines
// whether the key is first in the queue. It is idempotent.
func (p *Waiter) create(ctx context.Context, when ...sdk.Cmp) error {
	s, t := p.cfg.Session, p.creation(when)
	r, err := p.repeat(ctx, func() (sdk.TxnResult, error) {
		r, err := p.writeFenced(ctx, t)
		if errors.Is(err, sdk.ErrUnknownOutcome) {
			p.doubts++
		}
		return r, err
	})
	if err != nil {
		return err
	}
	p.Header, p.Value = r.Header, p.cfg.Value
	if r.Succeeded {
		p.Rev, p.Mod, p.lease, p.found = r.Header.Revision, r.Header.Revision, s.Lease(), false
		if before := r.Results[0].Get; before != nil {
			p.front, p.ahead = before.Count == 0, r
			p.ahead.Results = []sdk.OpResult{r.Results[0], r.Results[2]}
			return nil
		}
		keys := r.Results[1].Get
		p.front = keys.Count == 0 || keys.Count == 1 && keys.KVs[0].Key == p.Key
		return nil
	}
	if kv, ok := oldest(r.Results[1:]); ok {
		p.Rev, p.Mod, p.lease, p.found = kv.CreateRevision, kv.ModRevision, kv.Lease, p.cfg.Shared
		p.Key, p.Value = kv.Key, kv.Value
		// The key exists, so one of the requests with an unknown outcome was executed.
		p.doubts = max(p.doubts-1, 0)
	}
	head, ok := r.Results[0].Get.First()
	p.head, p.front = head, p.Rev != 0 && (!ok || head.CreateRevision >= p.Rev)
	return nil
}

// getHead returns an operation that reads the oldest of the keys that p waits for.
func (p *Waiter) getHead(opts ...sdk.Option) sdk.Op { return p.getFirst(sdk.Ascending, opts...) }

// getFirst returns an operation that sorts the keys that p waits for by age, and reads the first.
func (p *Waiter) getFirst(order sdk.SortOrder, opts ...sdk.Option) sdk.Op {
	first := []sdk.Option{sdk.WithPrefix(), sdk.WithSort(sdk.SortByCreate, order), sdk.WithLimit(1)}
	return sdk.OpGet(p.cfg.Prefix+p.cfg.WaitsFor, append(first, opts...)...)
}

// repeat calls the given idempotent function and retries it after transient errors. If
// Config.NoWait is set, repeat gives up as soon as no member can be reached.
func (p *Waiter) repeat(ctx context.Context, call func() (sdk.TxnResult, error)) (sdk.TxnResult, error) {
	if !p.cfg.NoWait {
		return outcome.Retry(ctx, call)
	}
	r, _, err := outcome.Do(ctx, call)
	return r, err
}

// Read runs a read-only transaction. It waits through an outage unless Config.NoWait is set.
func (p *Waiter) Read(ctx context.Context, t sdk.Txn) (sdk.TxnResult, error) {
	return p.repeat(ctx, func() (sdk.TxnResult, error) { return p.cfg.Session.Client().Txn(ctx, t) })
}

// write sends the transaction t once. Even if ctx ends, it waits briefly for the response, so that
// the outcome is known. A known outcome makes the later cleanup of the key cheaper. For a shared
// key, cleanup is not even safe without it.
func (p *Waiter) write(ctx context.Context, t sdk.Txn) (sdk.TxnResult, error) {
	grace := writeGrace
	deadline, bounded := ctx.Deadline()
	switch {
	// The remote caller has disconnected by then, so a long grace period delays no one.
	case p.cfg.Borrowed:
		grace, deadline, bounded = 30*time.Second, time.Now(), true
	case p.cfg.Shared:
		grace = ctxutil.Grace
	}
	ctx, cancel := ctxutil.Context(ctx, grace)
	defer cancel()
	if bounded { // without a deadline, the client's default timeout applies
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(grace))
		defer cancel()
	}
	return p.cfg.Session.Client().Txn(ctx, t)
}

// Guard returns comparisons that succeed as long as the key exists.
func (p *Waiter) Guard() []sdk.Cmp { return []sdk.Cmp{sdk.CmpCreate(p.Key, "=", p.Rev)} }

// Verify checks with a linearizable read that the key exists, and returns ErrGone if not.
func (p *Waiter) Verify(ctx context.Context) error {
	// Include a read so that the transaction is linearizable. Without any operations, it could be
	// answered by a member with stale data.
	r, err := p.cfg.Session.Client().Txn(ctx, sdk.Txn{If: p.Guard(), Then: []sdk.Op{sdk.OpGet(p.Key, sdk.WithKeysOnly())}})
	if err != nil {
		return err
	}
	if lost := p.cfg.Session.Err(); lost != nil {
		return lost
	}
	if !r.Succeeded {
		return ErrGone
	}
	return nil
}

// Update sets the key's value if the key still exists. If the key is on a short lease (see
// Config.Park), Update also moves it to the session's lease. Each write requires that the key is
// unchanged since it was last seen, so a retry cannot restore an older value.
func (p *Waiter) Update(ctx context.Context, value []byte) error {
	lease, parked := p.cfg.Session.Lease(), p.parked()
	onLease := sdk.WithIgnoreLease()
	if parked {
		onLease = sdk.WithLease(lease)
	}
	return p.change(ctx, sdk.OpPut(p.Key, value, onLease), func(kv sdk.KV) bool {
		return bytes.Equal(kv.Value, value) && (!parked || kv.Lease == lease)
	})
}

// attach moves the key to the session's lease.
func (p *Waiter) attach(ctx context.Context) error {
	lease := p.cfg.Session.Lease()
	return p.change(ctx, p.moveTo(lease), func(kv sdk.KV) bool { return kv.Lease == lease })
}

// moveTo returns a put that attaches the key to the given lease, and keeps the key's value and its
// position in the queue.
func (p *Waiter) moveTo(lease int64) sdk.Op {
	return sdk.OpPut(p.Key, nil, sdk.WithIgnoreValue(), sdk.WithLease(lease))
}

// rewrite returns a transaction that executes the operation "put" if the waiter's key is unchanged,
// and otherwise reads the key.
func (p *Waiter) rewrite(put sdk.Op) sdk.Txn {
	return sdk.Txn{If: append(p.Guard(), sdk.CmpMod(p.Key, "=", p.Mod)), Then: []sdk.Op{put}, Else: []sdk.Op{sdk.OpGet(p.Key)}}
}

// isFirst returns the condition that no key in the queue is older than this one.
func (p *Waiter) isFirst() sdk.Cmp { return sdk.CmpCreate(p.cfg.Prefix, ">", p.Rev-1).WithPrefix() }

// change executes the operation "put" on the waiter's key, with retries. It stops when the put
// succeeds, or when the callback "done" reports that an earlier attempt has taken effect. In both
// cases the key must end up on the session's lease.
func (p *Waiter) change(ctx context.Context, put sdk.Op, done func(sdk.KV) bool) error {
	if err := context.Cause(ctx); err != nil {
		return err
	}
	ctx, cancel := Join(ctx, p.cfg.Session)
	defer cancel()
	for {
		t := p.rewrite(put)
		r, err := p.repeat(ctx, func() (sdk.TxnResult, error) { return p.write(ctx, t) })
		if errors.Is(err, sdk.ErrNoSpace) {
			// A full store rejects t even if its conditions fail and it would only read. So
			// evaluate the conditions with a read-only transaction: an earlier attempt may have
			// succeeded, or the key may have changed or expired.
			refusal := err
			t.Then = t.Else
			if r, err = p.Read(ctx, t); err == nil && r.Succeeded {
				err = refusal
			}
		}
		if err != nil {
			return err
		}
		if r.Succeeded {
			p.Mod, p.Header, p.parking.suspects = r.Header.Revision, r.Header, nil
			return nil
		}
		kv, ok := r.Results[0].Get.First()
		if !ok || kv.CreateRevision != p.Rev {
			return ErrGone
		}
		p.Mod = kv.ModRevision
		if done(kv) {
			p.Header, p.parking.suspects = r.Header, nil
			return nil
		}
	}
}
