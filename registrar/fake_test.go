package registrar

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var discard = slog.New(slog.DiscardHandler)

var errDown = errors.New("store is down")

// fake is an in-memory Store with injectable faults. Its leases expire by the synctest clock.
type fake struct {
	mu       sync.Mutex
	rev      int64
	nextID   int64
	leases   map[int64]time.Time // expiry times
	ttl      map[int64]time.Duration
	recs     map[registry.Ref]registry.Record
	down     bool
	members  []string
	writes   int // number of write transactions
	grants   int
	renewals []time.Time
	health   []string // the calls to SetHealth, each written as "ref=status"
}

func newFake() *fake {
	return &fake{
		leases: map[int64]time.Time{}, ttl: map[int64]time.Duration{},
		recs: map[registry.Ref]registry.Record{}, nextID: 100,
	}
}

// enter takes the lock, expires leases, and returns an error if the store is down.
func (f *fake) enter() error {
	f.mu.Lock()
	for id, at := range f.leases {
		if !at.After(time.Now()) {
			f.dropLocked(id)
		}
	}
	if f.down {
		f.mu.Unlock()
		return errDown
	}
	return nil
}

func (f *fake) dropLocked(id int64) {
	delete(f.leases, id)
	for ref, rec := range f.recs {
		if rec.Lease == id {
			delete(f.recs, ref)
		}
	}
}

func (f *fake) Grant(_ context.Context, ttl time.Duration) (sdk.Lease, error) {
	if err := f.enter(); err != nil {
		return sdk.Lease{}, err
	}
	defer f.mu.Unlock()
	f.nextID++
	f.grants++
	f.leases[f.nextID], f.ttl[f.nextID] = time.Now().Add(ttl), ttl
	return sdk.Lease{ID: f.nextID, TTL: ttl}, nil
}

func (f *fake) KeepAlive(_ context.Context, id int64) (sdk.Lease, error) {
	if err := f.enter(); err != nil {
		return sdk.Lease{}, err
	}
	defer f.mu.Unlock()
	if _, ok := f.leases[id]; !ok {
		return sdk.Lease{}, sdk.ErrLeaseNotFound
	}
	f.renewals = append(f.renewals, time.Now())
	f.leases[id] = time.Now().Add(f.ttl[id])
	return sdk.Lease{ID: id, TTL: f.ttl[id]}, nil
}

func (f *fake) Keys(_ context.Context, id int64) ([]string, error) {
	if err := f.enter(); err != nil {
		return nil, err
	}
	defer f.mu.Unlock()
	if _, ok := f.leases[id]; !ok {
		return nil, sdk.ErrLeaseNotFound
	}
	var keys []string
	for ref, rec := range f.recs {
		if rec.Lease == id {
			keys = append(keys, ref.InstanceKey())
			if rec.Health != nil {
				keys = append(keys, ref.HealthKey())
			}
		}
	}
	return keys, nil
}

func (f *fake) Revoke(ctx context.Context, id int64) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err := f.enter(); err != nil {
		return err
	}
	defer f.mu.Unlock()
	f.dropLocked(id)
	return nil
}

func (f *fake) Register(_ context.Context, lease int64, regs ...registry.Registration) (int64, error) {
	if err := f.enter(); err != nil {
		return 0, err
	}
	defer f.mu.Unlock()
	if _, ok := f.leases[lease]; !ok {
		return 0, fmt.Errorf("register: %w", sdk.ErrLeaseNotFound)
	}
	var errs []error
	for _, reg := range regs {
		ref := reg.Instance.Ref()
		if old, ok := f.recs[ref]; ok && old.Lease != lease {
			c := &registry.ConflictError{Ref: ref, Owner: old.Instance.Owner}
			if c.Owner == reg.Instance.Owner {
				c.Superseded = old.Instance.Epoch > reg.Instance.Epoch
				c.Serving = !c.Superseded && reg.Instance.State == registry.StateStarting &&
					old.Instance.State != registry.StateStarting
			}
			if c.Owner != reg.Instance.Owner || c.Superseded || c.Serving {
				errs = append(errs, c)
				continue
			}
		}
		f.rev++
		rec := registry.Record{Ref: ref, Instance: reg.Instance, Rev: f.rev, Lease: lease}
		if reg.Health != nil {
			h := *reg.Health
			rec.Health, rec.HealthLease = &h, lease
		}
		f.recs[ref] = rec
	}
	if len(errs) < len(regs) {
		f.writes++
	}
	return 0, errors.Join(errs...)
}

func (f *fake) SetHealth(_ context.Context, lease int64, health map[registry.Ref]registry.Health) error {
	if err := f.enter(); err != nil {
		return err
	}
	defer f.mu.Unlock()
	for ref := range health {
		if f.recs[ref].Lease != lease {
			return registry.ErrNotHeld
		}
	}
	f.writes++
	for ref, h := range health {
		rec := f.recs[ref]
		rec.Health, rec.HealthLease = &h, lease
		f.recs[ref] = rec
		f.health = append(f.health, fmt.Sprintf("%s=%v", ref.ID, h.Status))
	}
	return nil
}

func (f *fake) Deregister(_ context.Context, _ removal.Cause, lease int64, refs ...registry.Ref) error {
	if err := f.enter(); err != nil {
		return err
	}
	defer f.mu.Unlock()
	f.writes++
	for _, ref := range refs {
		if f.recs[ref].Lease == lease {
			delete(f.recs, ref)
		}
	}
	return nil
}

func (f *fake) Fetch(_ context.Context, refs ...registry.Ref) (map[registry.Ref]registry.Record, error) {
	if err := f.enter(); err != nil {
		return nil, err
	}
	defer f.mu.Unlock()
	out := map[registry.Ref]registry.Record{}
	for _, ref := range refs {
		if rec, ok := f.recs[ref]; ok {
			out[ref] = rec
		}
	}
	return out, nil
}

func (f *fake) Members(context.Context) ([]string, error) {
	if err := f.enter(); err != nil {
		return nil, err
	}
	defer f.mu.Unlock()
	return f.members, nil
}

func (*fake) History() string { return "" }

// set runs fn with the lock held, to change the store without involving the registrar.
func (f *fake) set(fn func(*fake)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fn(f)
}

// view formats the store's content as a client would see it.
func (f *fake) view() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	var out []string
	for ref, rec := range f.recs {
		if at, ok := f.leases[rec.Lease]; rec.Lease != 0 && (!ok || !at.After(time.Now())) {
			continue
		}
		out = append(out, fmt.Sprintf("%s %v", ref, registry.Effective(&rec.Instance, rec.Health, nil, false)))
	}
	slices.Sort(out)
	return fmt.Sprint(out)
}

func (f *fake) snapshot() map[registry.Ref]registry.Record {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.recs)
}
