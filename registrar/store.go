package registrar

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// Store is the Registrar's interface to the cluster. It manages one lease and the registrations
// under it. Methods must return when ctx is done, and must report an expired or revoked lease as
// sdk.ErrLeaseNotFound. They may be called concurrently. A context without a deadline comes from
// clientinfo.Background, which limits the call.
type Store interface {
	Grant(ctx context.Context, ttl time.Duration) (sdk.Lease, error)
	KeepAlive(ctx context.Context, lease int64) (sdk.Lease, error)
	TimeToLive(ctx context.Context, lease int64) (sdk.LeaseInfo, error)
	// Keys lists the keys that the lease holds.
	Keys(ctx context.Context, lease int64) ([]string, error)
	Revoke(ctx context.Context, lease int64) error
	// Members returns the client and peer URLs that the cluster's members advertise.
	Members(ctx context.Context) ([]string, error)
	// History returns the history ID that the client is bound to, or "" while it is unknown.
	History() string

	// The remaining methods behave like those of registry.Registry. If Register takes a single
	// transaction, it also returns its revision.
	Register(ctx context.Context, lease int64, regs ...registry.Registration) (rev int64, err error)
	SetHealth(ctx context.Context, lease int64, health map[registry.Ref]registry.Health) error
	Deregister(ctx context.Context, cause removal.Cause, lease int64, refs ...registry.Ref) error
	Fetch(ctx context.Context, refs ...registry.Ref) (map[registry.Ref]registry.Record, error)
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

func (s clientStore) Deregister(ctx context.Context, cause removal.Cause, lease int64, refs ...registry.Ref) error {
	return s.DeregisterBecause(ctx, cause, lease, refs...)
}

func (s clientStore) Register(ctx context.Context, lease int64, regs ...registry.Registration) (rev int64, err error) {
	counted := &countingStore{Store: s.client}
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

func (s clientStore) Exists(ctx context.Context, key string) (bool, error) {
	res, err := s.client.Get(ctx, key)
	return len(res.KVs) > 0, err
}

func (s clientStore) History() string { return s.client.History() }

func (s clientStore) Revoke(ctx context.Context, lease int64) error {
	return s.client.Revoke(ctx, lease)
}
