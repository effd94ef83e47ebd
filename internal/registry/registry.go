package registry

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/internal/base/option"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/sdk"
)

// The defaults of Config.
const (
	DefaultMaxOps   = 128     // etcd's default --max-txn-ops
	DefaultMaxBytes = 1 << 20 // below etcd's default --max-request-bytes of 1.5 MiB
)

// Errors returned by Registry methods.
var (
	// ErrConflict means that another registrar owns the instance. See ConflictError.
	ErrConflict = errors.New("instance is registered by another owner")
	// ErrNotHeld means that the instance is not attached to the given lease. The caller should
	// register it again.
	ErrNotHeld = errors.New("instance is not attached to this lease")
	// ErrContention means that concurrent updates made every attempt fail. The caller may retry.
	ErrContention = errors.New("registration kept changing while it was being written")
)

// A ConflictError identifies the registrar that owns an instance.
type ConflictError struct {
	Ref   Ref
	Owner string
	Epoch uint64
	// Superseded is set if the existing record has the same owner and a later epoch.
	Superseded bool
	// Serving is set if the existing record has the same owner and an earlier epoch, and is past
	// the STARTING state. A new record in the STARTING state does not replace such a record.
	Serving bool
	// Copy is set if the existing record was spared because of Registration.SpareCopies.
	Copy bool
}

func (e *ConflictError) Error() string {
	switch {
	case e.Serving:
		return fmt.Sprintf("instance %s: still registered by an earlier registrar of the same owner %q; this registrar takes over once the instance's checks pass", e.Ref, e.Owner)
	case e.Superseded:
		return fmt.Sprintf("instance %s: taken over by a later registrar of the same owner %q (epoch %d): stop one of the two registrars or give the instances different ids", e.Ref, e.Owner, e.Epoch)
	case e.Owner == "":
		return fmt.Sprintf("instance %s: the key holds a record that was registered by hand and has no owner: delete %s or choose another id", e.Ref, e.Ref.InstanceKey())
	}
	return fmt.Sprintf("instance %s: registered by %q: choose another id, or stop that registrar", e.Ref, e.Owner)
}

// Is makes errors.Is(err, ErrConflict) true.
func (e *ConflictError) Is(target error) bool { return target == ErrConflict }

// Conflicts splits an error from Register into its conflicts and the remaining errors. rest is nil
// if there are only conflicts.
func Conflicts(err error) (conflicts []*ConflictError, rest error) {
	var c *ConflictError
	if !errors.As(err, &c) {
		return nil, err
	}
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return []*ConflictError{c}, nil
	}
	var others []error
	for _, e := range joined.Unwrap() {
		cs, r := Conflicts(e)
		conflicts = append(conflicts, cs...)
		others = append(others, r)
	}
	return conflicts, errors.Join(others...)
}

// Store is the store interface that a Registry uses. *sdk.Client implements it.
type Store interface {
	Get(ctx context.Context, key string, opts ...sdk.Option) (sdk.GetResult, error)
	Txn(ctx context.Context, t sdk.Txn) (sdk.TxnResult, error)
}

// Noted is a Store that records the highest revision of its transactions, so that a caller can read
// its own writes. It is not safe for concurrent use.
type Noted struct {
	Store
	Rev int64
}

// Txn implements Store.
func (n *Noted) Txn(ctx context.Context, t sdk.Txn) (sdk.TxnResult, error) {
	r, err := n.Store.Txn(ctx, t)
	n.Rev = max(n.Rev, r.Header.Revision)
	return r, err
}

// Config configures a Registry. Only Store is required.
type Config struct {
	Store  Store
	Naming Naming
	// MaxOps and MaxBytes bound one transaction.
	MaxOps, MaxBytes int
	// Held makes Register attach a marker key to the lease for each instance, and makes Deregister
	// remove that key. The method Lost needs these markers. They are skipped if the user lacks
	// permission to write them.
	Held bool
	// Workers makes List and ListAt include instances without endpoints.
	Workers bool
}

// A Registry writes and reads registrations. It is stateless and safe for concurrent use.
type Registry struct{ cfg Config }

// New returns a Registry that uses cfg.Store.
func New(cfg Config) *Registry {
	if cfg.MaxOps <= 0 {
		cfg.MaxOps = DefaultMaxOps
	}
	if cfg.MaxBytes <= 0 {
		cfg.MaxBytes = DefaultMaxBytes
	}
	return &Registry{cfg: cfg}
}

// A Registration holds the records that Register stores for one instance.
type Registration struct {
	Instance Instance
	// Health is stored with the instance. If nil, any stored health is deleted.
	Health *Health
	// Prev is the current record as returned by Fetch, or nil. Setting it saves a round trip.
	Prev *Record
	// SpareCopies keeps Register from replacing a record that [IsCopy], unless that record has the
	// lease of Prev.
	SpareCopies bool
}

// Register stores registrations under a lease (0 for none), in transactions within the configured
// limits. It first normalizes and validates the instances, and stores nothing if one is invalid. An
// instance and its health are always written atomically.
//
// Register replaces an existing record if that record has the same lease, is undecodable, or has
// the same owner and no greater epoch. It preserves the record's unknown fields. If the record may
// not be replaced, Register skips the instance, stores the others, and includes a *ConflictError
// for the skipped instance in the returned error.
//
// A full store rejects new instances with sdk.ErrNoSpace but accepts changes to registered ones;
// see ErrRemoved. A full prefix quota does the same with sdk.ErrQuotaExceeded, and the instances
// that fit are stored. If the new record of a registered instance is too large but its endpoints
// are unchanged, its state and health are still updated.
func (r *Registry) Register(ctx context.Context, lease int64, regs ...Registration) error {
	items := make([]write, 0, len(regs))
	var invalid []error
	seen := make(map[Ref]bool, len(regs))
	for _, reg := range regs {
		w := write{in: reg.Instance, health: reg.Health, spareCopies: reg.SpareCopies}
		// Also copies the endpoints, so that KeepUnknown cannot modify the caller's slice.
		w.in.Normalize()
		w.ref = w.in.Ref()
		if err := w.in.Validate(r.cfg.Naming); err != nil {
			invalid = append(invalid, fmt.Errorf("instance %s: %w", w.ref, err))
			continue
		}
		if seen[w.ref] {
			invalid = append(invalid, fmt.Errorf("instance %s: %w", w.ref, &FieldError{"id", "is given twice", "choose another id for one of the two instances"}))
			continue
		}
		seen[w.ref] = true
		if p := reg.Prev; p != nil {
			w.prevLease = p.Lease
			if err := w.takeOver(p, lease); err != nil {
				invalid = append(invalid, err)
				continue
			}
		}
		items = append(items, w)
	}
	if slices.ContainsFunc(invalid, func(err error) bool { return !errors.Is(err, ErrConflict) }) {
		return errors.Join(invalid...)
	}
	problems := invalid
	var full error
	singly := 0 // number of items left to write one at a time, after their batch exceeded a quota
	for len(items) > 0 {
		n := r.encodeBatch(items)
		if singly > 0 {
			n, singly = 1, singly-1
		}
		conflicts, err := r.write(ctx, lease, slices.Clone(items[:n]))
		if n > 1 && errors.Is(err, sdk.ErrQuotaExceeded) {
			singly = n
			continue
		}
		if errors.Is(err, sdk.ErrNoSpace) {
			conflicts, err = r.writeWhenFull(ctx, lease, items[:n], err)
		}
		problems = append(problems, conflicts...)
		if errors.Is(err, sdk.ErrNoSpace) {
			// The store is full, but continue: a later batch may contain a failing or draining
			// instance, whose change must still be written.
			full = preferRemoved(full, err)
		} else if err != nil {
			return errors.Join(append(problems, err, full)...)
		}
		items = items[n:]
	}
	return errors.Join(append(problems, full)...)
}

// A write is one pending registration.
type write struct {
	ref    Ref
	in     Instance
	health *Health
	// The mod revision that the instance key must have; 0 if the key must not exist.
	expected    int64
	value       []byte
	healthValue []byte
	spareCopies bool  // Registration.SpareCopies
	prevLease   int64 // the lease of Registration.Prev
}

// takeOver returns a *ConflictError if w may not replace the stored record p. Otherwise it copies
// p's unknown fields into w.
func (w *write) takeOver(p *Record, lease int64) error {
	decoded := p.Instance.ID != ""
	held := lease != 0 && p.Lease == lease || !decoded || p.Rev == 0
	if !held && w.spareCopies && (p.Lease == 0 || p.Lease != w.prevLease) && IsCopy(&p.Instance, &w.in) {
		return &ConflictError{Ref: w.ref, Owner: p.Instance.Owner, Epoch: p.Instance.Epoch, Copy: true}
	}
	earlier := p.Instance.Owner == w.in.Owner && w.in.Owner != "" && p.Instance.Epoch <= w.in.Epoch
	if !held && earlier && w.in.State == StateStarting && p.Instance.State != StateStarting {
		return &ConflictError{Ref: w.ref, Owner: p.Instance.Owner, Epoch: p.Instance.Epoch, Serving: true}
	}
	if !held && !earlier {
		return &ConflictError{
			Ref: w.ref, Owner: p.Instance.Owner, Epoch: p.Instance.Epoch,
			Superseded: p.Instance.Owner == w.in.Owner && w.in.Owner != "",
		}
	}
	w.expected = p.Rev
	if decoded {
		w.in.KeepUnknown(&p.Instance)
	}
	if w.health != nil && p.Health != nil {
		h := *w.health
		h.KeepUnknown(p.Health)
		w.health = &h
	}
	return nil
}

const opsPerWrite = 2 // the instance and its health

// opsPerInstance returns the number of transaction operations for one instance.
func (r *Registry) opsPerInstance() int {
	if r.cfg.Held {
		return opsPerWrite + 1
	}
	return opsPerWrite
}

// encodeBatch encodes the leading items that fit into one transaction and returns their number, at
// least 1.
func (r *Registry) encodeBatch(items []write) int {
	bytes := 0
	for n := range items {
		items[n].encode()
		bytes += items[n].size()
		if n > 0 && ((n+1)*r.opsPerInstance() > r.cfg.MaxOps || bytes > r.cfg.MaxBytes) {
			return n
		}
	}
	return len(items)
}

func (w *write) encode() {
	w.value, w.healthValue = w.in.Encode(), nil
	if w.health != nil {
		w.healthValue = w.health.Encode()
	}
}

func (w *write) size() int { return len(w.value) + len(w.healthValue) + 4*(len(w.ref.String())+32) }

// maxAttempts limits the attempts of a transaction whose keys change concurrently.
const maxAttempts = 4

// write stores one batch and returns the conflicts of the instances that it skipped.
func (r *Registry) write(ctx context.Context, lease int64, items []write) (conflicts []error, err error) {
	held := r.cfg.Held && lease != 0
	for range maxAttempts {
		if len(items) == 0 {
			return conflicts, nil
		}
		t := sdk.Txn{}
		for k := range items {
			w := &items[k]
			t.If = append(t.If, sdk.CmpMod(w.ref.InstanceKey(), "=", w.expected))
			t.Then = append(t.Then, sdk.OpPut(w.ref.InstanceKey(), w.value, sdk.WithLease(lease)))
			if w.health != nil {
				t.Then = append(t.Then, sdk.OpPut(w.ref.HealthKey(), w.healthValue, sdk.WithLease(lease)))
			} else {
				t.Then = append(t.Then, sdk.OpDelete(w.ref.HealthKey()))
				if simbug.On(simbug.OldHealthStays) {
					t.Then = t.Then[:len(t.Then)-1]
				}
			}
			if held {
				t.Then = append(t.Then, sdk.OpPut(w.ref.heldKey(lease), nil, sdk.WithLease(lease)))
			}
			t.Else = append(t.Else, sdk.OpGet(w.ref.InstanceKey()), sdk.OpGet(w.ref.HealthKey()))
		}
		res, err := r.cfg.Store.Txn(ctx, t)
		if held && errors.Is(err, sdk.ErrPermissionDenied) {
			held = false
			continue
		}
		if err != nil {
			return conflicts, err
		}
		if res.Succeeded {
			return conflicts, nil
		}
		kept := items[:0]
		for k, w := range items {
			rec := newRecord(w.ref, res.Results[2*k].Get, res.Results[2*k+1].Get)
			w.expected = 0
			if rec.Rev != 0 {
				if err := w.takeOver(&rec, lease); err != nil {
					conflicts = append(conflicts, err)
					continue
				}
				w.encode()
			}
			kept = append(kept, w)
		}
		items = kept
	}
	return conflicts, fmt.Errorf("register %d instances: %w", len(items), ErrContention)
}

// SetHealth updates the health of instances without rewriting their records. Each instance must be
// attached to the given lease. If one is not, the transaction that contains it writes nothing, and
// SetHealth returns ErrNotHeld. For the behaviour when the store is full, see ErrRemoved.
func (r *Registry) SetHealth(ctx context.Context, lease int64, health map[Ref]Health) error {
	refs := slices.Collect(maps.Keys(health))
	var full error
	singly := 0 // number of refs left to write one at a time, after their batch exceeded a quota
	for len(refs) > 0 {
		n := min(len(refs), r.cfg.MaxOps)
		if singly > 0 {
			n, singly = 1, singly-1
		}
		t := sdk.Txn{}
		for _, ref := range refs[:n] {
			h := health[ref]
			t.If = append(t.If, sdk.CmpLease(ref.InstanceKey(), "=", lease))
			t.Then = append(t.Then, sdk.OpPut(ref.HealthKey(), h.Encode(), sdk.WithLease(lease)))
		}
		res, err := r.cfg.Store.Txn(ctx, t)
		switch {
		case n > 1 && errors.Is(err, sdk.ErrQuotaExceeded):
			singly = n
			continue
		case errors.Is(err, sdk.ErrNoSpace):
			full = preferRemoved(full, r.removeFailed(ctx, lease, refs[:n], health, err))
		case err != nil:
			return err
		case !res.Succeeded:
			return fmt.Errorf("health of %d instances: %w", n, ErrNotHeld)
		}
		refs = refs[n:]
	}
	return full
}

// Deregister removes the given instances and their health if they are attached to lease, and
// ignores the others. A lease of 0 removes them regardless of their lease, which is intended for
// operators. Deregister keeps trying for at least a second even if ctx is done, because the lease
// may stay alive after the call and keep the instances registered.
func (r *Registry) Deregister(ctx context.Context, lease int64, refs ...Ref) error {
	return r.DeregisterBecause(ctx, removal.Deregistered, lease, refs...)
}

// DeregisterBecause is like Deregister, and tells readers the cause of the removal.
func (r *Registry) DeregisterBecause(ctx context.Context, cause removal.Cause, lease int64, refs ...Ref) error {
	ctx, cancel := ctxutil.Context(ctx, ctxutil.Grace)
	defer cancel()
	for batch := range slices.Chunk(refs, max(1, r.cfg.MaxOps/r.opsPerInstance())) {
		if err := r.remove(ctx, cause, lease, batch); err != nil {
			return err
		}
	}
	return nil
}

// A deletion is one pending deregistration.
type deletion struct {
	ref        Ref
	healthOnly bool
}

func (r *Registry) remove(ctx context.Context, cause removal.Cause, lease int64, refs []Ref) error {
	because := option.Internal[sdk.Option](clientinfo.RequestOptions{Cause: cause})
	items := make([]deletion, 0, len(refs))
	for _, ref := range refs {
		items = append(items, deletion{ref: ref})
	}
	held := r.cfg.Held && lease != 0
	for range maxAttempts {
		if len(items) == 0 {
			return nil
		}
		t := sdk.Txn{}
		for _, it := range items {
			in, health := it.ref.InstanceKey(), it.ref.HealthKey()
			switch {
			case lease == 0:
				t.Then = append(t.Then, sdk.OpDelete(in, because), sdk.OpDelete(health))
			case it.healthOnly:
				t.If = append(t.If, sdk.CmpVersion(in, "=", 0), sdk.CmpLease(health, "=", lease))
				t.Then = append(t.Then, sdk.OpDelete(health))
			default:
				t.If = append(t.If, sdk.CmpLease(in, "=", lease))
				t.Then = append(t.Then, sdk.OpDelete(in, because), sdk.OpDelete(health))
			}
			// Read the values too, because keys-only reads omit the lease.
			t.Else = append(t.Else, sdk.OpGet(in), sdk.OpGet(health))
		}
		if held {
			for _, it := range items {
				drop := sdk.OpDelete(it.ref.heldKey(lease))
				t.Then, t.Else = append(t.Then, drop), append(t.Else, drop)
			}
		}
		res, err := r.cfg.Store.Txn(ctx, t)
		if held && errors.Is(err, sdk.ErrPermissionDenied) {
			held = false
			continue
		}
		if err != nil {
			return err
		}
		if res.Succeeded {
			return nil
		}
		kept := items[:0]
		for k, it := range items {
			in, exists := res.Results[2*k].Get.First()
			health, _ := res.Results[2*k+1].Get.First()
			it.healthOnly = !exists
			if exists && in.Lease == lease || !exists && health.Lease == lease {
				kept = append(kept, it)
			}
		}
		items = kept
	}
	return fmt.Errorf("deregister %d instances: %w", len(items), ErrContention)
}
