package balance

import (
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/base"
	"google.golang.org/grpc/connectivity"
	_ "google.golang.org/grpc/health" // gRPC ignores healthCheckConfig without it
	"google.golang.org/grpc/resolver"
)

func init() {
	balancer.Register(proxyAwareBuilder{poolBuilder{}})
}

type poolBuilder struct{}

// Name implements balancer.Builder.
func (poolBuilder) Name() string { return "muster" }

// Build implements balancer.Builder.
func (poolBuilder) Build(cc balancer.ClientConn, _ balancer.BuildOptions) balancer.Balancer {
	return &pool{cc: cc}
}

// A conn is the state of a channel's connection to one endpoint.
type conn struct {
	sub balancer.SubConn
	// state is Connecting, Ready or TransientFailure. A connection that has failed stays in the last
	// state until it is ready, so that no call waits for its further attempts.
	state connectivity.State
	since time.Time // when state was entered
}

// A pool keeps a gRPC channel connected to each endpoint of its target. A restarted process is a
// new endpoint, so it inherits neither a dead connection nor the backoff of failed attempts.
type pool struct {
	cc balancer.ClientConn

	// mu guards the fields below. gRPC serializes its own calls, but not those of pickers and timers.
	mu          sync.Mutex
	target      *target
	conns       map[*endpoint]*conn
	connErr     error // the last error of a connection
	resolverErr error
	timer       *time.Timer // nil unless a call is waiting
	due         time.Time   // when timer fires
	closed      bool
}

// UpdateClientConnState implements balancer.Balancer.
func (p *pool) UpdateClientConnState(s balancer.ClientConnState) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	old := p.conns
	p.conns, p.resolverErr = make(map[*endpoint]*conn, len(old)), nil
	for _, a := range s.ResolverState.Addresses {
		to, ok := a.Attributes.Value(destinationKey{}).(destination)
		if !ok {
			continue
		}
		p.target = to.target
		if c := old[to.endpoint]; c != nil {
			p.conns[to.endpoint] = c
			delete(old, to.endpoint)
		} else {
			p.connectLocked(to.endpoint, a, waitingSince(old, to.endpoint.addr))
		}
	}

	var err error
	if len(p.conns) == 0 {
		p.resolverErr, err = errors.New("produced zero addresses"), balancer.ErrBadResolverState
	}
	p.publishLocked()
	for _, c := range old {
		c.sub.Shutdown() // lets its calls finish
	}
	return err
}

// waitingSince returns when the wait for a new connection to addr begins. A wait for one of conns
// continues, or else an unreachable instance that keeps restarting would hold calls forever.
func waitingSince(conns map[*endpoint]*conn, addr string) time.Time {
	for e, c := range conns {
		if e.addr == addr && c.state == connectivity.Connecting && time.Since(c.since) < maxConnectWait {
			return c.since
		}
	}
	return time.Now()
}

// connectLocked adds a connection to e, whose address is a.
func (p *pool) connectLocked(e *endpoint, a resolver.Address, since time.Time) {
	c := &conn{state: connectivity.Connecting, since: since}
	//nolint:staticcheck // only calls with several addresses are deprecated
	sub, err := p.cc.NewSubConn([]resolver.Address{a}, balancer.NewSubConnOptions{
		HealthCheckEnabled: true, // has no effect unless the service config asks for it
		StateListener:      func(s balancer.SubConnState) { p.onState(e, c, s) },
	})
	if err != nil {
		return // the channel is closing
	}
	c.sub, p.conns[e] = sub, c
	sub.Connect()
}

// onState handles a change in the state of c, the connection to e.
func (p *pool) onState(e *endpoint, c *conn, s balancer.SubConnState) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conns[e] != c {
		return
	}

	state, now := s.ConnectivityState, time.Now()
	switch state {
	case connectivity.Ready:
		e.noteConnected()
	case connectivity.TransientFailure:
		p.connErr = s.ConnectionError
		e.noteConnectionFailure()
	default:
		if state == connectivity.Idle {
			c.sub.Connect()
		}
		if c.state != connectivity.Ready {
			return
		}
		state = connectivity.Connecting
	}
	c.state, c.since = state, now
	p.publishLocked()
}

// publishLocked gives gRPC a new picker, which makes all waiting calls pick again.
func (p *pool) publishLocked() {
	state := connectivity.TransientFailure
	conns := make(map[*endpoint]conn, len(p.conns))
	for e, c := range p.conns {
		conns[e] = *c
		if state != connectivity.Ready && c.state != connectivity.TransientFailure {
			state = c.state
		}
	}

	var next balancer.Picker = &picker{target: p.target, conns: conns, wakeAt: p.wakeAt}
	if state == connectivity.TransientFailure {
		next = base.NewErrPicker(p.explainFailureLocked())
	}
	p.cc.UpdateState(balancer.State{ConnectivityState: state, Picker: next})
}

// explainFailureLocked returns the error for calls while no connection can be used. It wraps no
// error, because gRPC would end even a call with WaitForReady on finding a status in it.
func (p *pool) explainFailureLocked() error {
	if len(p.conns) == 0 {
		return errors.New("last resolver error: " + p.resolverErr.Error())
	}
	return errors.New("last connection error: " + p.connErr.Error())
}

// wakeAt makes the waiting calls pick again at the given time or earlier.
func (p *pool) wakeAt(due time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed || (p.timer != nil && !due.Before(p.due)) {
		return
	}
	if p.timer != nil {
		p.timer.Stop()
	}
	p.timer, p.due = time.AfterFunc(time.Until(due), p.wake), due
}

// wake makes the waiting calls pick again. Those that keep waiting set the timer anew.
func (p *pool) wake() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed || p.timer == nil {
		return
	}
	p.timer.Stop()
	p.timer = nil
	p.publishLocked()
}

// ResolverError implements balancer.Balancer. Existing connections stay in use.
func (p *pool) ResolverError(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resolverErr = err
	p.publishLocked()
}

// UpdateSubConnState implements balancer.Balancer. gRPC calls onState instead.
func (*pool) UpdateSubConnState(balancer.SubConn, balancer.SubConnState) {}

// ExitIdle implements balancer.Balancer. It does nothing, because no connection is left idle.
func (*pool) ExitIdle() {}

// Close implements balancer.Balancer. gRPC closes the connections.
func (p *pool) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed, p.conns = true, nil
	if p.timer != nil {
		p.timer.Stop()
	}
}
