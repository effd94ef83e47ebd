package httpapi

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// member provides the dependencies of an API. A transcript injects faults with "set NAME VALUE":
//
//	closed   prefixes that the caller may not read; its store calls then fail too
//	login    ended: only open streams continue
//	store    a key of storeErrors
//	away     how long the store has been unreachable
//	lag      on: the catalog is frozen; brief: frozen until awaited;
//	         blank: it has no snapshot; past: it shows the state at "mark"
//	owed     a watcher with undelivered events
type member struct {
	*sdk.Client
	cat    *catalog.Catalog
	api    *API
	faults sync.Map
	leases atomic.Int64

	mu            sync.Mutex // guards the fields below
	shown, marked *catalog.Snapshot
	untold        []catalog.Change
}

var storeErrors = map[string]error{
	"down": sdk.ErrUnavailable, "restored": sdk.ErrFutureRevision, "full": sdk.ErrNoSpace, "busy": sdk.ErrTooManyRequests,
	"uncertain": sdk.ErrUnknownOutcome,
}

type (
	callerKey struct{}
	stoodKey  struct{}
)

func (m *member) config() Config {
	return Config{
		Source: m, Client: m, Permit: m.permit, Await: m.await,
		Stand: func(ctx context.Context) context.Context { return context.WithValue(ctx, stoodKey{}, true) },
		Owed:  func(string) []Debt { return []Debt{owed{m, m.fault("owed")}} },
	}
}

func (m *member) fault(name string) string {
	v, _ := m.faults.LoadOrStore(name, "")
	return v.(string)
}

func (m *member) set(name, value string) {
	m.faults.Store(name, value)
	m.changed()
}

// changed forwards catalog changes to the API. While the "lag" fault is active, it holds them back
// instead.
func (m *member) changed(changes ...catalog.Change) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.untold = append(m.untold, changes...)
	switch m.fault("lag") {
	case "blank":
		m.shown, m.untold = nil, []catalog.Change{{}}
	case "past":
		m.shown = m.marked
	case "":
		for _, ch := range m.untold {
			m.api.Changed(ch)
		}
		m.untold = nil
	}
}

func (m *member) Snapshot() *catalog.Snapshot {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.fault("lag") == "" {
		m.shown = m.cat.Snapshot()
	}
	return m.shown
}

func (m *member) Staleness() time.Duration {
	d, _ := time.ParseDuration(m.fault("away"))
	return d
}

func (m *member) await(ctx context.Context, rev int64) error {
	if m.fault("lag") == "brief" {
		m.set("lag", "")
	}
	if m.fault("lag") != "" {
		return context.DeadlineExceeded
	}
	return m.cat.Await(ctx, rev)
}

func (m *member) permit(ctx context.Context, prefix string) error {
	if ctx.Value(callerKey{}) == nil || m.fault("login") == "ended" && ctx.Value(stoodKey{}) == nil {
		return sdk.ErrUnauthenticated
	}
	if slices.ContainsFunc(strings.Fields(m.fault("closed")), func(closed string) bool {
		if closed[0] != '/' {
			closed = registry.Prefix + closed
		}
		return strings.HasPrefix(closed, prefix) || strings.HasPrefix(prefix, closed)
	}) {
		return sdk.ErrPermissionDenied
	}
	return nil
}

func (m *member) refusal(ctx context.Context) error {
	if ctx.Value(callerKey{}) != nil && m.fault("closed") != "" {
		return sdk.ErrPermissionDenied
	}
	return storeErrors[m.fault("store")]
}

func (m *member) Get(ctx context.Context, key string, opts ...sdk.Option) (sdk.GetResult, error) {
	if err := m.refusal(ctx); err != nil {
		return sdk.GetResult{}, err
	}
	return m.Client.Get(ctx, key, opts...)
}

func (m *member) Txn(ctx context.Context, txn sdk.Txn) (sdk.TxnResult, error) {
	if err := m.refusal(ctx); err != nil {
		return sdk.TxnResult{}, err
	}
	return m.Client.Txn(ctx, txn)
}

// Grant assigns sequential lease IDs, starting at 0xa1.
func (m *member) Grant(ctx context.Context, ttl time.Duration, _ ...sdk.Option) (sdk.Lease, error) {
	return m.Client.Grant(ctx, ttl, sdk.WithLeaseID(0xa0+m.leases.Add(1)))
}

type owed struct {
	m  *member
	to string
}

func (o owed) String() string { return o.to }
func (o owed) Paid() bool     { return o.to == "" || o.m.fault("owed") != o.to }
