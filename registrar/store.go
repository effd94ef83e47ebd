package registrar

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// Store is the Registrar's interface to the cluster. It manages one lease and the registrations
// under it. Methods must return when ctx is done, and must report an expired or revoked lease as
// sdk.ErrLeaseNotFound.
//
// A Store may also implement [MemberLister]. A registrar on the same host as a member can then
// avoid registering a loopback address.
type Store interface {
	Grant(ctx context.Context, ttl time.Duration) (sdk.Lease, error)
	KeepAlive(ctx context.Context, lease int64) (sdk.Lease, error)
	// Keys lists the keys that the lease holds.
	Keys(ctx context.Context, lease int64) ([]string, error)
	Revoke(ctx context.Context, lease int64) error
	// The remaining methods behave like those of registry.Registry.
	Register(ctx context.Context, lease int64, regs ...registry.Registration) error
	SetHealth(ctx context.Context, lease int64, health map[registry.Ref]registry.Health) error
	Deregister(ctx context.Context, lease int64, refs ...registry.Ref) error
	Fetch(ctx context.Context, refs ...registry.Ref) (map[registry.Ref]registry.Record, error)
}

// MemberLister is an optional interface of a [Store]. The result of [NewStore] implements it.
type MemberLister interface {
	// Members returns the client and peer URLs that the cluster's members advertise.
	Members(ctx context.Context) ([]string, error)
}

// memberURLs returns the members' URLs, or nil if s is not a MemberLister.
func memberURLs(ctx context.Context, s Store) ([]string, error) {
	if lister, ok := s.(MemberLister); ok {
		return lister.Members(ctx)
	}
	return nil, nil
}

// NewStore returns a Store that uses c. The registrar does not close c.
func NewStore(c *sdk.Client) Store {
	return clientStore{registry.New(registry.Config{Store: c}), c, new(pulse.MemberCache[[]sdk.Member])}
}

type clientStore struct {
	*registry.Registry
	client  *sdk.Client
	members *pulse.MemberCache[[]sdk.Member]
}

// register is like s.Register. If that takes a single transaction, it also returns its revision.
func register(ctx context.Context, s Store, lease int64, regs []registry.Registration) (rev int64, err error) {
	own, ok := s.(clientStore)
	if !ok {
		return 0, s.Register(ctx, lease, regs...)
	}
	counted := &countingStore{Noted: registry.Noted{Store: own.client}}
	err = registry.New(registry.Config{Store: counted}).Register(ctx, lease, regs...)
	if counted.txns == 1 {
		rev = counted.Rev
	}
	return rev, err
}

type countingStore struct {
	registry.Noted
	txns int
}

func (s *countingStore) Txn(ctx context.Context, t sdk.Txn) (sdk.TxnResult, error) {
	s.txns++
	return s.Noted.Txn(ctx, t)
}

func (s clientStore) Grant(ctx context.Context, ttl time.Duration) (sdk.Lease, error) {
	return s.client.Grant(ctx, ttl)
}

func (s clientStore) KeepAlive(ctx context.Context, lease int64) (sdk.Lease, error) {
	return s.client.KeepAliveOnce(ctx, lease)
}

func (s clientStore) Keys(ctx context.Context, lease int64) ([]string, error) {
	info, err := s.client.TimeToLive(ctx, lease, true)
	return info.Keys, err
}

func (s clientStore) TimeToLive(ctx context.Context, lease int64) (sdk.LeaseInfo, error) {
	return s.client.TimeToLive(ctx, lease, false)
}

func (s clientStore) Members(ctx context.Context) (urls []string, err error) {
	members, err := s.members.Get(pulse.Of(s.client.Conn()), func() ([]sdk.Member, error) { return s.client.MemberList(ctx) })
	if err != nil {
		return nil, err
	}
	return registry.Whereabouts(members)
}

// History returns the history ID that the client is bound to, or "" while it is unknown.
func (s clientStore) History() string { return s.client.History() }

func (s clientStore) Revoke(ctx context.Context, lease int64) error {
	return s.client.Revoke(ctx, lease)
}
