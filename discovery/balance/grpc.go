package balance

import (
	"context"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/attributes"
	"google.golang.org/grpc/resolver"

	"github.com/musterhq/muster/internal/registry"
)

// GRPC returns the options that let grpc.NewClient resolve targets such as muster:///web?port=grpc
// and balance over their instances. If you set your own default service config, for example for
// retries, it must also name the balancer: {"loadBalancingConfig": [{"muster": {}}], …}.
func (b *Balancer) GRPC() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithResolvers(resolverBuilder{b}),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"muster": {}}]}`),
	}
}

type resolverBuilder struct{ b *Balancer }

// Scheme implements resolver.Builder.
func (resolverBuilder) Scheme() string { return "muster" }

func parseURL(t resolver.Target) (Target, error) {
	name := strings.TrimPrefix(t.URL.Path, "/")
	if t.URL.RawQuery != "" {
		name += "?" + t.URL.RawQuery
	}
	of, err := ParseTarget(name)
	of.ports, of.preferredPort = namedPort, "grpc"
	return of, err
}

// OverrideAuthority returns the service's DNS name, against which certificates are verified.
func (u resolverBuilder) OverrideAuthority(t resolver.Target) string {
	of, err := parseURL(t)
	if err != nil {
		return t.Endpoint() // Build reports the error
	}
	return of.Service + "." + of.NS + ".svc." + strings.TrimSuffix(u.b.cfg.Zone, ".")
}

// Build implements resolver.Builder.
func (u resolverBuilder) Build(t resolver.Target, cc resolver.ClientConn, _ resolver.BuildOptions) (resolver.Resolver, error) {
	of, err := parseURL(t)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	r := &grpcResolver{cancel: cancel}
	r.wg.Go(func() {
		target := u.b.target(of, true)
		defer u.b.release(target)
		if err := u.b.awaitService(ctx, target); err != nil && ctx.Err() == nil {
			cc.ReportError(err)
		}
		// The service is pinned, so it arrives when it can.
		pushAddresses(ctx, target, u.b.dnsNames(of), cc)
	})
	return r, nil
}

// dnsNames returns the names of t's service: its full name, and the short one if it has that.
func (b *Balancer) dnsNames(t Target) []string {
	names := []string{t.Service + "." + t.NS + ".svc" + b.suffix}
	if t.NS == registry.DefaultNamespace {
		names = append(names, t.Service+".svc"+b.suffix)
	}
	return names
}

type grpcResolver struct {
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// ResolveNow implements resolver.Resolver. It does nothing, because changes are pushed.
func (*grpcResolver) ResolveNow(resolver.ResolveNowOptions) {}

// Close implements resolver.Resolver.
func (f *grpcResolver) Close() {
	f.cancel()
	f.wg.Wait()
}

// loadTimeout is how long calls wait for the first load of the registry, or of a service, before
// they fail.
const loadTimeout = 5 * time.Second

// A destination is the attribute of an address that identifies its endpoint, even behind a proxy.
type destination struct {
	target   *target
	endpoint *endpoint
}

type destinationKey struct{}

// pushAddresses sends the target's addresses to cc, now and after each change.
func pushAddresses(ctx context.Context, t *target, names []string, cc resolver.ClientConn) {
	for {
		g, next := t.state()
		if g.known {
			var s resolver.State
			for _, e := range g.endpoints {
				to := attributes.New(destinationKey{}, destination{t, e})
				s.Addresses = append(s.Addresses, resolver.Address{Addr: e.addr, Attributes: to})
			}
			s.Attributes = attributes.New(resolvedKey{}, &resolved{names, s.Addresses})
			_ = cc.UpdateState(s) // if s has no addresses, gRPC itself fails the calls
		}
		select {
		case <-next:
		case <-ctx.Done():
			return
		}
	}
}
