package profile

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
)

// followGrace is how long a program that is about to exit lets Follow finish a renewal.
const followGrace = 500 * time.Millisecond

// ClusterID returns the ID of the profile's cluster, or 0 if no member has reported it.
func (p *Profile) ClusterID() uint64 { return p.current().Cluster }

// LeadsTo reports whether the cluster with the given ID and client URLs is the profile's own, or has
// taken over one of its endpoints, as after a restore or a recovery. The CAs cannot tell, because a
// restored copy has them too.
func (p *Profile) LeadsTo(cluster uint64, urls []string) bool {
	return p.current().leadsTo(cluster, urls)
}

func (r *record) leadsTo(cluster uint64, urls []string) bool {
	return cluster != 0 && cluster == r.Cluster || slices.ContainsFunc(urls, r.lists)
}

// isOwn reports whether an answer comes from the cluster that issued r's certificate, as far as the
// two tell.
func (r *record) isOwn(a *exchange.Result) bool {
	if r.Cluster != 0 && a.Cluster != 0 {
		return r.Cluster == a.Cluster
	}
	return r.lists(a.Address) || r.leadsTo(0, a.Endpoints)
}

// rank orders the answers to a renewal. The profile's own cluster comes first. A member of it without
// a quorum may be left over from a recovery, but also in a brief outage beside a drill, so it gives
// way only to a cluster at one of the addresses in moves, which the user has named.
//
// A copy of a single member's data directory has the original's cluster ID and its own quorum, and
// so looks like a member that has moved. It is believed only if the user has named it, or if no saved
// endpoint answers.
func (r *record) rank(a *exchange.Result, moves []string) int {
	switch own := r.isOwn(a); {
	case own && (a.Confirmed || a.Refusal != nil || len(moves) == 0):
		if r.mayBeCopy(a, moves) {
			return 1
		}
		return 0
	case a.Confirmed && slices.Contains(moves, a.Address):
		return 2
	case own:
		return 3
	}
	return 4
}

// mayBeCopy reports whether an answer from r's cluster disagrees with the addresses that the user has
// named, or else with the saved ones.
func (r *record) mayBeCopy(a *exchange.Result, moves []string) bool {
	if len(moves) == 0 {
		return !r.lists(a.Address) && r.losesMember(a)
	}
	answer := record{Endpoints: a.Endpoints}
	return !slices.Contains(moves, a.Address) && !slices.ContainsFunc(moves, answer.lists)
}

// losesMember reports whether an answer omits the URL of a member that r knows.
func (r *record) losesMember(a *exchange.Result) bool {
	known, next := r.Members, record{Endpoints: a.Endpoints}
	if len(known) == 0 { // saved by an earlier release
		known = r.Endpoints
	}
	return len(a.Endpoints) > 0 && slices.ContainsFunc(known, func(u string) bool { return !next.lists(u) })
}

// renewed returns the state that results from a renewal. moves holds the addresses at which another
// cluster may become the profile's.
func (s *state) renewed(a exchange.Result, moves []string) (*state, error) {
	// Pointing the stable address at another cluster names it as the user would.
	named := slices.Contains(moves, a.Address) || slices.Contains(a.Addresses, a.Address) && s.lists(a.Address)
	own, moved := s.isOwn(&a), named && !s.leadsTo(a.Cluster, a.Endpoints)
	if !own && !moved && !s.leadsTo(0, a.Endpoints) {
		// A copy's certificate is as good as the original's, but nothing else may be taken from it.
		if a.Generation != s.Generation || !slices.EqualFunc(a.CAs, s.CAs, slices.Equal) {
			return nil, fmt.Errorf("%s belongs to a restored copy with other CAs: "+
				"if that has replaced the cluster, run %s",
				a.Address,
				termescape.Command("muster ctl --endpoints %s profile renew", termescape.ShellWord(a.Address)))
		}
		a.Cluster, a.Endpoints, a.Rights = s.Cluster, nil, s.Rights
		return s.with(&a, s.key)
	}
	r := s.record
	if moved {
		r.Entrances = nil // they lead to the previous cluster
	}
	next, err := r.with(&a, s.key)
	if err != nil {
		return nil, err
	}
	for _, e := range s.Endpoints {
		switch {
		case next.lists(e):
		case slices.Contains(exchange.Addresses([]string{e}), a.Address):
			// It may be a tunnel or a load balancer, and the only address that works from here.
			next.Endpoints = slices.Insert(next.Endpoints, 0, e)
		case !own && !moved || !a.Confirmed:
			// The previous cluster may return, and a member without a quorum may be behind.
			next.Endpoints = append(next.Endpoints, e)
		}
	}
	return next, nil
}

// IsCopyAt reports whether the addresses lead to a cluster that has the profile's CAs, but is
// neither the profile's own nor has taken over one of its endpoints. It changes nothing.
func (p *Profile) IsCopyAt(ctx context.Context, addresses []string) bool {
	s := p.current()
	m := p.machine(s)
	m.Addresses, m.Certificate = addresses, nil
	if s.leadsTo(0, addresses) {
		return false
	}
	a, _ := m.Renew(ctx) // a refusal names its cluster too
	return a.Cluster != 0 && !s.leadsTo(a.Cluster, a.Endpoints)
}

// ClientURLs returns the sorted URLs of the members at which a profile can be used.
func ClientURLs(members []*pb.Member) (urls []string) {
	for _, m := range members {
		if !m.GetIsLearner() {
			urls = append(urls, m.GetClientURLs()...)
		}
	}
	slices.Sort(urls)
	return slices.Compact(slices.DeleteFunc(urls, func(u string) bool { return !strings.HasPrefix(u, "https://") }))
}

// Lags reports whether a renewal would update the profile to the given cluster and its members.
func (p *Profile) Lags(cluster uint64, members []*pb.Member) bool {
	s, urls := p.current(), ClientURLs(members)
	return len(urls) > 0 && s.leadsTo(cluster, urls) && (!slices.Equal(urls, s.Members) || s.Cluster != 0 && s.Cluster != cluster)
}

// lagsBehind asks one member for its list, which needs no quorum.
func (p *Profile) lagsBehind(ctx context.Context, conn grpc.ClientConnInterface) bool {
	list, err := pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{})
	return err == nil && p.Lags(list.GetHeader().GetClusterId(), list.GetMembers())
}

// Follow renews the profile if the members at conn have changed and the result can be saved. It may
// outlast ctx by a moment, or else short programs would never finish it.
func (p *Profile) Follow(ctx context.Context, conn grpc.ClientConnInterface) {
	if !p.lagsBehind(ctx, conn) || p.update(ctx, func(disk *state) (*state, error) { return disk, nil }) != nil {
		return
	}
	lasting, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(followGrace, cancel) })()
	_ = p.Renew(lasting) // Problem reports the error
}

// PollMembers is like [Poll], but its result also renews the profile if the members have changed.
func (p *Profile) PollMembers(conn grpc.ClientConnInterface) func(context.Context) (uint64, error) {
	return func(ctx context.Context) (uint64, error) {
		generation, err := Poll(conn)(ctx)
		if err == nil && p.lagsBehind(ctx, conn) {
			_ = p.Renew(ctx) // Problem reports the error
		}
		return generation, err
	}
}

// MarkStable tells the connection of an sdk.Client which endpoints may lead to several members.
func (p *Profile) MarkStable(conn grpc.ClientConnInterface) {
	if c, ok := conn.(interface{ SetStable(func(string) bool) }); ok {
		c.SetStable(func(endpoint string) bool { return p.current().isStable(endpoint) })
	}
}

// isStable reports whether an endpoint is known not to be the address of a member.
func (r *record) isStable(endpoint string) bool {
	members := record{Endpoints: r.Members}
	return len(r.Members) > 0 && !members.lists(endpoint)
}

// A Client is a connection whose endpoints can change, such as an sdk.Client.
type Client interface {
	Endpoints() []string
	SetEndpoints(endpoints ...string) error
}

// Steer gives c the endpoints of each renewal, until ctx ends or c's endpoints differ from those
// that it last had, which means that the program has set its own.
func (p *Profile) Steer(ctx context.Context, log *slog.Logger, c Client, last []string) {
	for slices.Equal(c.Endpoints(), last) {
		changed := p.Changed()
		if next := p.Endpoints(); !slices.Equal(next, last) {
			if err := c.SetEndpoints(next...); err != nil {
				orDiscard(log).Warn("cannot use the profile's new endpoints", "error", err)
			}
			last = c.Endpoints()
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}
