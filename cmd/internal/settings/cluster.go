package settings

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// A Cluster is a connection to a cluster, with the caller's identity.
type Cluster struct {
	Client *sdk.Client
	// Login is the user as whom Client logs in, if any.
	Login string
	// Timeout limits one request.
	Timeout time.Duration
}

// The sections of a file.
const (
	Roles    = "roles"
	Groups   = "host-groups"
	Holders  = "holders"
	Services = "services"
	DNS      = "dns"
	Quotas   = "quotas"
)

// sections holds objects by name. A map is nil if a file lacks that section.
type sections struct {
	dc       string
	roles    map[string]permissions
	groups   map[string]enroll.Rights
	holders  map[string][]string
	services map[string]Policy
	dns      map[string]recordSets
	quotas   map[string]machine.Amount
}

func (s *sections) hasRights() bool { return s.roles != nil || s.groups != nil || s.holders != nil }

// A state is what has been read from a cluster.
type state struct {
	sections
	caller     string
	identities map[string]enroll.Identity // those that are not revoked, by user name
	tokens     []enroll.Grant             // those that are usable or suspended
	allTokens  map[string]enroll.Grant    // all that the cluster remembers, by ID
	hosts      map[string]int             // the number in each group
	invalid    []string                   // the keys of records that no file can describe
}

// read returns the state that is needed for the sections of f, or for all if f is nil. A file without
// rights therefore needs no root role.
func (c Cluster) read(ctx context.Context, f *File) (*state, error) {
	s := new(state)
	for _, part := range []struct {
		needed bool
		read   func(context.Context, *state) error
	}{
		{true, c.readDC},
		{f == nil || f.hasRights(), c.readRights},
		{f == nil || f.services != nil, c.readServices},
		{f == nil || f.dns != nil, c.readDNS},
		{f == nil || f.quotas != nil, c.readQuotas},
	} {
		if !part.needed {
			continue
		}
		if err := part.read(ctx, s); err != nil {
			return nil, err
		}
	}
	return s, nil
}

func (c Cluster) readDC(ctx context.Context, s *state) error {
	r, err := c.get(ctx, linkstate.NameKey)
	kv, _ := r.First()
	s.dc = string(kv.Value)
	return err
}

func (c Cluster) auth() pb.AuthClient { return pb.NewAuthClient(c.Client.Conn()) }

func (c Cluster) get(ctx context.Context, key string, opts ...sdk.Option) (sdk.GetResult, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	return c.Client.Get(ctx, key, opts...)
}

func call[Req, Resp any](
	ctx context.Context, c Cluster, method func(context.Context, Req, ...grpc.CallOption) (Resp, error),
	req Req, opts ...grpc.CallOption,
) (Resp, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	return method(ctx, req, opts...)
}

func callAdmin[Req, Resp any](ctx context.Context, c Cluster, m enrolladmin.Method[Req, Resp], req Req) (Resp, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	return enrolladmin.Call(ctx, c.Client.Conn(), m, req)
}

// maxRequests limits the concurrent requests, which hide the latency of the network and the disks.
const maxRequests = 16

// forEach calls do for each index below n, with up to limit calls at once. After the first error it
// starts no more, but lets the others finish, so that their outcomes are known.
func forEach(ctx context.Context, n, limit int, do func(i int) error) error {
	calls, failed := errgroup.WithContext(ctx)
	calls.SetLimit(limit)
	for i := range n {
		calls.Go(func() error {
			if failed.Err() != nil {
				return failed.Err()
			}
			return do(i)
		})
	}
	return calls.Wait()
}
