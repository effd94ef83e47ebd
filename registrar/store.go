package registrar

import (
	"context"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/sdk"
)

// Store is what a Registrar needs of the store: one lease, and registrations under it. Calls end with ctx. A lease that
// is gone gives sdk.ErrLeaseNotFound. One that is a [MemberLister], too, spares a registrar beside a member from
// registering a loopback address.
type Store interface {
	Grant(ctx context.Context, ttl time.Duration) (sdk.Lease, error)
	KeepAlive(ctx context.Context, lease int64) (sdk.Lease, error)
	// Keys lists the keys that the lease holds.
	Keys(ctx context.Context, lease int64) ([]string, error)
	Revoke(ctx context.Context, lease int64) error
	// The rest is as discovery.Registry has it.
	Register(ctx context.Context, lease int64, regs ...discovery.Registration) error
	SetHealth(ctx context.Context, lease int64, health map[discovery.Ref]discovery.Health) error
	Deregister(ctx context.Context, lease int64, refs ...discovery.Ref) error
	Fetch(ctx context.Context, refs ...discovery.Ref) (map[discovery.Ref]discovery.Record, error)
}

// MemberLister is what a Store may be besides, as that of [NewStore] is.
type MemberLister interface {
	// Members lists the URLs under which the cluster's members say that they are reached, by clients and by each other.
	Members(ctx context.Context) ([]string, error)
}

// members asks a store that can tell. Of others nothing is known.
func members(ctx context.Context, s Store) ([]string, error) {
	if lister, ok := s.(MemberLister); ok {
		return lister.Members(ctx)
	}
	return nil, nil
}

// NewStore makes a Store of a client. The client is not closed by the registrar.
func NewStore(c *sdk.Client) Store {
	return clientStore{discovery.NewRegistry(discovery.RegistryConfig{Store: c}), c}
}

type clientStore struct {
	*discovery.Registry
	client *sdk.Client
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

func (s clientStore) Members(ctx context.Context) (urls []string, err error) {
	members, err := s.client.MemberList(ctx)
	if err != nil {
		return nil, err
	}
	return discovery.Whereabouts(members)
}

// History returns the ID of the history that the client is bound to, or "" while it is unknown.
func (s clientStore) History() string { return s.client.History() }

func (s clientStore) Revoke(ctx context.Context, lease int64) error {
	return s.client.Revoke(ctx, lease)
}
