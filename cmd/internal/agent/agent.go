package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/cmd/internal/agent/etcdproxy"
	"github.com/musterhq/muster/cmd/internal/support/daemonid"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/identity/certmetric"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/process/systemd"
	"github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// agent holds the state that the agent's features, called parts, share. A part may call the agent's
// methods only from its own prepare and start methods, unless a method says otherwise.
type agent struct {
	cfg     *settings // the settings at startup
	log     *slog.Logger
	metrics *prometheus.Registry
	budget  *budget.Budget // shared by all listeners
	// identity is nil unless the host is enrolled. It then replaces the credentials in cfg.access.
	identity     *daemonid.Identity
	certificates certmetric.Collector
	localToken   relayed.LocalToken // empty unless the host is enrolled
	// client acts as the agent's own user. It must never be used for a caller's request; use
	// callers.Client for that.
	client  *sdk.Client
	callers *authcache.Callers
	// Parts may change registrarOptions in their prepare methods. The field registrar is set once
	// registrarPart has started.
	registrarOptions registrar.Options
	registrar        *registrar.Registrar
	// observeLease, if set by a prepare method, receives the state of the registrar's lease.
	observeLease func(hostrecord.Lease)
	// hasRival, if set by a start method, reports whether another running agent has this node name.
	hasRival func(context.Context) (bool, error)
	// socket is the listener for the host's programs. It is nil unless socketPart has opened it.
	socket net.Listener
	// router serves --http-listen and the socket, and etcd serves --etcd-listen and the socket. Each is
	// nil if it has nothing to serve.
	router *access.Router
	etcd   *etcdproxy.Proxy
	// control serves the control socket in the data directory. Only root and the system account
	// that runs the agent can open that socket.
	control *http.ServeMux

	cache       registryCache
	credentials credentialState
	sockets     systemd.Store
	listeners   []func() (_ listener, open bool)
	loaded      []func() bool // each reports whether a part has its data from the cluster
	reporters   []func() partStatus
	serving     []func() // run once all parts have started
	stops       []func() error
	failed      chan error
	reloading   sync.Mutex
	// unapplied collects the errors of the reload in progress. It is guarded by the mutex
	// a.reloading.
	unapplied error
	reloads   atomic.Int64               // number of reloads attempted
	reloaded  atomic.Pointer[partStatus] // nil unless the last reload failed
}

// open creates an agent from a validated configuration and starts its parts. The agent runs until
// close is called, even if ctx is cancelled. Only the wait for the first enrollment ends with ctx.
func open(ctx context.Context, cfg *settings, log *slog.Logger) (*agent, error) {
	a := &agent{cfg: cfg, log: log, metrics: prometheus.NewRegistry(), control: http.NewServeMux(), failed: make(chan error, 1)}
	if err := a.openState(ctx); err != nil {
		return nil, a.abandon(err)
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	a.onStop(func() error { cancel(); return nil })
	if err := a.start(ctx); err != nil {
		return nil, a.abandon(err)
	}
	return a, nil
}

// abandon closes an agent that could not start because of err.
func (a *agent) abandon(err error) error {
	a.sockets.ReleaseAll()
	return errors.Join(err, a.close())
}

// openState opens the data directory and the identity in it.
func (a *agent) openState(ctx context.Context) error {
	if a.cfg.dataDir != "" {
		if err := a.openDataDir(); err != nil {
			return fmt.Errorf("--data-dir: %w", err)
		}
		a.sockets = systemd.Inherit(a.log)
	}
	return a.openIdentity(ctx)
}

func (a *agent) start(ctx context.Context) error {
	a.credentials.tlsFiles = a.tlsDigest()
	a.trackCertificates()
	if err := a.connect(ctx); err != nil {
		return err
	}
	a.registrarOptions = registrar.Options{Store: registrar.NewStore(a.client), Logger: a.log}
	a.keepIdentity(ctx)
	a.spawn(ctx, func(ctx context.Context) error { a.callers.Run(ctx); return nil })
	for _, p := range a.cfg.parts {
		if p, ok := p.(preparer); ok {
			if err := p.prepare(ctx, a); err != nil {
				return err
			}
		}
	}
	for _, p := range a.cfg.parts {
		if err := p.start(ctx, a); err != nil {
			return err
		}
	}
	if a.router != nil && a.router.Err() != nil {
		return a.router.Err()
	}
	if a.router != nil {
		a.log.Debug("mounted HTTP routes", "patterns", strings.Join(a.router.Patterns(), ","))
	}
	a.reportAccess()
	a.reportCertificates()
	a.sockets.ReleaseUnused()
	for _, serve := range a.serving {
		serve()
	}
	return nil
}

// onStop adds a step to the shutdown. The steps run in reverse order.
func (a *agent) onStop(stop func() error) { a.stops = append(a.stops, stop) }

// spawn calls the given function in a goroutine. It adds a shutdown step that cancels the
// function's context and waits for the function to return. If the function returns an error before
// the shutdown, the agent stops.
func (a *agent) spawn(ctx context.Context, run func(context.Context) error) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := run(ctx); err != nil && ctx.Err() == nil {
			a.fail(err)
		}
	})
	a.onStop(func() error { cancel(); wg.Wait(); return nil })
}

// fail stops the agent with err. It is safe for concurrent use.
func (a *agent) fail(err error) {
	select {
	case a.failed <- err:
	default:
	}
}

func (a *agent) close() (err error) {
	for _, stop := range slices.Backward(a.stops) {
		err = errors.Join(err, stop())
	}
	a.stops = nil
	return err
}
