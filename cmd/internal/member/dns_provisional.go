package member

import (
	"context"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// maxProvisionalAge is the age up to which a restarted member answers DNS before it has caught up.
const maxProvisionalAge = 2 * time.Minute

// A dnsSource gives the DNS server the member's catalog. Until that has loaded, it offers the data
// with which the member restarted, because resolvers pass SERVFAIL on instead of trying another
// member. That data is in a separate catalog, so no other component can act on it.
type dnsSource struct {
	*lazyCatalog
	provisional atomic.Pointer[provisionalData]
}

// provisionalData is a copy of the services and records that follows no changes.
type provisionalData struct {
	confirmed time.Time
	client    *sdk.Client
	services  *catalog.Catalog // stays open to probe suspect instances
	records   *records.Table
}

// Provisional returns the data for positive answers and its age, or nil if there is none. The DNS
// server detects this method.
func (s *dnsSource) Provisional() (*catalog.Snapshot, *records.Table, time.Duration) {
	p := s.provisional.Load()
	if p == nil || p.isTooOld() {
		return nil, nil, 0
	}
	return p.services.Snapshot(), p.records, max(time.Since(p.confirmed), 1)
}

// loadProvisional loads the member's own data, if that is recent.
func (s *dnsSource) loadProvisional(ctx context.Context, local server.InProcess, probe catalog.ProbeScope) error {
	p := &provisionalData{confirmed: local.Insight().Node().ConfirmedBeforeRestart(ctx)}
	if p.isTooOld() {
		return nil
	}

	if err := p.load(ctx, local, probe); err != nil {
		p.close()
		return err
	}
	s.provisional.Store(p)
	return nil
}

// dropProvisional switches to the member's catalog. It may be called more than once.
func (s *dnsSource) dropProvisional() {
	if p := s.provisional.Swap(nil); p != nil {
		p.close()
	}
}

func (p *provisionalData) isTooOld() bool { return time.Since(p.confirmed) > maxProvisionalAge }

func (p *provisionalData) load(ctx context.Context, local server.InProcess, probe catalog.ProbeScope) (err error) {
	ctx, cancel := context.WithDeadline(ctx, p.confirmed.Add(maxProvisionalAge))
	defer cancel()
	view := local.Insight().Node().View().KV
	p.client, err = openLocalClient(ctx, local, access.Part{Name: "dns"}, withView(view), withMemberURLs(local))
	if err != nil {
		return err
	}
	// In an outage that never ends, each feed lists its keys once and starts no watch.
	pulse.Of(p.client.Conn()).SetOutage(&pulse.Outage{Current: p.confirmed, Wait: func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	}})

	settings := catalog.Config{Client: p.client, Probe: probe, PingInterval: time.Hour, NoStaleStart: true}
	if p.services, err = catalog.Open(ctx, settings); err != nil {
		return err
	}
	p.services.FollowLinks()
	stored := records.NewFollower()
	feed, err := stored.Follow(ctx, cache.Config{Client: p.client, PingInterval: time.Hour})
	if err != nil {
		return err
	}
	defer feed.Close()

	err = awaitDNSData(ctx, p.services, stored)
	p.records = stored.Table()
	return err
}

func (p *provisionalData) close() {
	if p.services != nil {
		_ = p.services.Close() // it has no file to save
	}
	if p.client != nil {
		p.client.Close()
	}
}

// awaitDNSData waits until the services, the replicas of other data centres and the stored records
// have all been loaded.
func awaitDNSData(ctx context.Context, services *catalog.Catalog, stored *records.Follower) error {
	backoff := retry.Backoff{First: time.Millisecond, Max: 20 * time.Millisecond}
	for {
		if s := services.Snapshot(); s != nil && s.LinksKnown() && stored.Table() != nil {
			return nil
		}
		if !backoff.Wait(ctx) {
			return ctx.Err()
		}
	}
}

// withView answers a client's serializable listings from view, each in a single page. The API would
// delay them until the member has caught up.
func withView(view *mvcc.View) grpc.DialOption {
	return grpc.WithChainUnaryInterceptor(func(ctx context.Context, method string, request, reply any,
		conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
	) error {
		listing, _ := request.(*pb.RangeRequest)
		page, ok := reply.(*pb.RangeResponse)
		if !ok || !listing.GetSerializable() {
			return invoke(ctx, method, request, reply, conn, options...)
		}

		page.Header = &pb.ResponseHeader{Revision: view.Rev()}
		return view.RangeEach(mvcc.RangeOptions{Key: listing.Key, End: listing.RangeEnd}, func(r mvcc.Record) bool {
			kv := r.Decode()
			page.Kvs = append(page.Kvs, &mvccpb.KeyValue{
				Key: kv.Key, Value: kv.Value, Lease: kv.Lease,
				CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version,
			})
			return true
		})
	})
}
