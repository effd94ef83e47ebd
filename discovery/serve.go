package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

const (
	// registryTimeout limits each request to the registry that could delay a server's stop.
	registryTimeout = 3 * time.Second
	// shutdownTimeout is how long requests in progress may take once the listener is closed.
	shutdownTimeout = 20 * time.Second
)

// A Server is a [*net/http.Server] or a [*google.golang.org/grpc.Server].
type Server interface {
	Serve(net.Listener) error
}

// A ServeOption configures [Serve].
type ServeOption func(*service)

// WithCheck makes the instance's health follow check. The instance is registered as starting, and
// gets traffic once check has returned nil. Three errors in a row then take it out of traffic, with
// the last as the reason, and two successes in a row bring it back.
//
// Calls are a second apart, and never overlap. A call that takes more than 5 s has failed.
func WithCheck(check func(context.Context) error) ServeOption {
	return func(s *service) { s.check = check }
}

// WithDrainDelay sets how long the server keeps serving after its instance has been drained. The
// default is the service's DNS TTL plus a second, which is 6 s unless the service's policy sets a
// TTL. A shorter delay also lowers the default TTL, through Instance.DNSTTLHint.
func WithDrainDelay(d time.Duration) ServeOption {
	return func(s *service) { s.delay = &d }
}

// Serve runs srv on l, and keeps it registered as in until ctx ends. It serves at once, and
// registers as [Announce] does, also through an outage. It takes over srv, and closes l.
//
// The listener becomes the instance's first endpoint, named http, https or grpc. One that listens
// on all addresses gets Announce's default address, and follows its changes. An HTTP server uses
// TLS if it has a TLSConfig, or if l comes from crypto/tls. To register another name, address or
// port, list an endpoint in in.Endpoints. If its name or its port is empty or the listener's, it
// stands for the listener, and Serve fills in its empty fields. Other endpoints are registered too.
//
// When ctx ends, Serve stops without losing a request, and returns nil:
//
//  1. It drains the instance, and waits at most 3 s for the cluster to record that.
//  2. It keeps serving until cached DNS answers have expired (see [WithDrainDelay]). HTTP/1
//     responses now close their connections.
//  3. It closes l, and gives requests and streams 20 s to finish before it closes their connections.
//  4. It deregisters the instance.
//
// If the server fails, or the first registration fails permanently, Serve deregisters, finishes the
// requests in progress and returns the error. It logs its progress with [slog.Default].
func Serve(ctx context.Context, c *sdk.Client, in Instance, l net.Listener, srv Server, opts ...ServeOption) error {
	defer l.Close()
	s := &service{client: c, instance: in}
	for _, opt := range opts {
		opt(s)
	}
	if s.delay != nil && in.DNSTTLHint == 0 {
		s.instance.DNSTTLHint = registry.DNSTTLHint(*s.delay)
	}

	server, err := adapt(ctx, srv, l)
	if err == nil {
		s.instance.Endpoints, err = withListener(in.Endpoints, server.protocol(), l.Addr())
	}
	if err != nil {
		return fmt.Errorf("serve %s: %w", in.Svc, err)
	}
	if ctx.Err() != nil {
		return nil
	}
	return s.run(ctx, server)
}

// withListener returns a copy of endpoints that includes the listener at addr.
func withListener(endpoints []Endpoint, protocol string, addr net.Addr) ([]Endpoint, error) {
	at, _ := netip.ParseAddrPort(addr.String()) // zero for a Unix socket
	port := uint32(at.Port())
	isListener := func(e Endpoint) bool {
		sameName := e.Name == "" || strings.EqualFold(e.Name, protocol)
		return (e.Proto == "" || strings.EqualFold(e.Proto, "tcp")) && (sameName || e.Port == 0 || e.Port == port)
	}
	endpoints = slices.Clone(endpoints)
	if !slices.ContainsFunc(endpoints, isListener) {
		endpoints = slices.Insert(endpoints, 0, Endpoint{})
	}

	for i, e := range endpoints {
		if !isListener(e) {
			continue
		}
		e.Name, e.Port = cmp.Or(e.Name, protocol), cmp.Or(e.Port, port)
		if e.Port == 0 {
			return nil, fmt.Errorf("the listener at %s has no port: set the port of the endpoint %s", addr, e.Name)
		}
		if ip := at.Addr().Unmap().WithZone(""); e.Addr == "" && ip.IsValid() && !ip.IsUnspecified() {
			e.Addr = ip.String()
		}
		endpoints[i] = e
	}
	return endpoints, nil
}

// A service is the registration of one call of Serve. Its methods run one at a time.
type service struct {
	client   *sdk.Client
	instance Instance
	check    func(context.Context) error // may be nil
	delay    *time.Duration              // nil selects the default

	announcement *Announcement // nil until the instance is registered
	policyTTL    uint32        // the DNS TTL in the service's policy, as last read
}

// run serves and keeps the instance registered, until ctx ends or either fails.
func (s *service) run(ctx context.Context, server server) error {
	// Invariant: serveErr is set once serving is done.
	var serveErr error
	serving, ended := context.WithCancel(context.WithoutCancel(ctx))
	running, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		serveErr = server.serve()
		ended()
		stop()
	}()

	err := s.register(running)
	if running.Err() != nil {
		err = nil // the registration was interrupted
	}
	if err == nil {
		<-running.Done()
	}

	if err == nil && serving.Err() == nil {
		delay := s.drain(serving)
		server.releaseClients()
		retry.Sleep(serving, delay)
	}
	ctx = context.WithoutCancel(ctx)
	if serving.Err() != nil {
		err = errors.Join(err, serveErr)
		s.deregister(ctx) // first, because new connections are already refused
	}

	limited, cancel := context.WithTimeout(ctx, shutdownTimeout)
	defer cancel()
	if !server.shutDown(limited) {
		slog.WarnContext(ctx, "discovery: closed the connections whose requests did not finish in time",
			"service", s.instance.Svc, "timeout", shutdownTimeout)
	}
	s.deregister(ctx)
	return err
}

// register registers the instance. With a check, it then reports its health until ctx ends.
func (s *service) register(ctx context.Context) error {
	if s.check != nil {
		return s.followCheck(ctx)
	}
	return s.announce(ctx, s.instance.State)
}

func (s *service) announce(ctx context.Context, state State) (err error) {
	in := s.instance
	in.State = state
	if s.announcement, err = Announce(ctx, s.client, in); err != nil {
		return err
	}

	slog.InfoContext(ctx, "discovery: this process is registered, and serves",
		"instance", s.announcement.Ref().String())
	s.readPolicy(ctx) // in case the cluster is unreachable when the server stops
	return nil
}

// readPolicy updates policyTTL, unless the policy cannot be read.
func (s *service) readPolicy(ctx context.Context) {
	if s.delay != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, registryTimeout)
	defer cancel()
	a := s.announcement
	if policy, _, err := a.registry.GetService(ctx, a.ref.NS, a.ref.Svc); err == nil {
		s.policyTTL = policy.DNSTTL
	}
}

// drain takes the instance out of traffic, and returns how long clients may still come.
func (s *service) drain(ctx context.Context) time.Duration {
	if a := s.announcement; a != nil {
		ctx, cancel := context.WithTimeout(ctx, registryTimeout)
		defer cancel()
		var wg sync.WaitGroup
		wg.Go(func() { s.readPolicy(ctx) })
		// After a conflict, the record is that of a successor.
		if err := a.Drain(ctx); err != nil && !errors.Is(err, ErrConflict) {
			slog.WarnContext(ctx, "discovery: the drain is not recorded yet", "instance", a.ref.String(), "err", err)
		}
		wg.Wait()
	}

	hint := cmp.Or(s.instance.DNSTTLHint, registry.DefaultDNSTTL)
	ttl := time.Duration(cmp.Or(s.policyTTL, min(hint, registry.DefaultDNSTTL))) * time.Second
	delay := *cmp.Or(s.delay, new(ttl+time.Second))
	slog.InfoContext(ctx, "discovery: serving until clients have moved", "service", s.instance.Svc, "delay", delay)
	return delay
}

// deregister removes the instance, if it is registered.
func (s *service) deregister(ctx context.Context) {
	a := s.announcement
	if a == nil {
		return
	}
	s.announcement = nil

	ctx, cancel := context.WithTimeout(ctx, registryTimeout)
	defer cancel()
	if err := a.Close(ctx); err != nil {
		slog.WarnContext(ctx, "discovery: the instance may stay registered until its lease expires",
			"instance", a.ref.String(), "err", err)
	}
}
