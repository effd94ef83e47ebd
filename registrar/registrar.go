package registrar

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// Options holds a Registrar's dependencies and optional settings. Only Store is required.
type Options struct {
	Store  Store
	Logger *slog.Logger
	// Probe, if set, replaces the default prober for all checks except alias and container checks.
	Probe func(context.Context, registry.Check) probe.Result
	// Random replaces math/rand.Float64 for jitter. It must be safe for concurrent use.
	Random func() float64
	// Parallel limits the number of concurrent probes. Zero means 64.
	Parallel int
	// ResumeDrain makes the registrar continue a drain that the previous process began and did not
	// end with Close or Undrain. It has no effect if the host has rebooted since. It requires a
	// lease file. Such a drain is no stop, and the instances' records say so.
	ResumeDrain bool
	// AppendPorts gives an instance with a default ID the ID NODE-NAME-PORT if another copy of the
	// service has NODE-NAME. Services and Checks, and the argument of Report, keep the default ID.
	AppendPorts bool
	// MayFollow, if set, decides whether a user may read a service. It returns nil if so, and
	// sdk.ErrPermissionDenied if not. It is called before each probe of an alias check, with the
	// user who registered that check, if there is one.
	MayFollow func(ctx context.Context, registrant string, service registry.Ref) error
	// OnBatch, if set, makes Open begin a [Registrar.Batch] before anything is written. Open calls
	// it with the function that ends the batch. A batch that the caller begins after Open may come
	// too late to keep what the previous process stored. Until this batch ends, no new instance is
	// registered, because its node checks may still be missing.
	OnBatch func(done func())
	// NoEarlyDetection makes checks probe only at their intervals, even if an application has
	// stopped listening. See package probe.
	NoEarlyDetection bool
	// OnLease, if set, is called after each round of the registrar's work, and must not block. The
	// registrar then holds a lease even while it has no services.
	OnLease func(hostrecord.Lease)
	// OnHeld, if set, is called after each round with the lease's ID, or 0 if there is none. It must
	// not block, and is not called while a renewal is overdue.
	OnHeld func(id int64)
	// Key, if set, returns the host's key. When that changes, the registrar moves its instances to a
	// new lease, because the cluster removes what a host's former key registered.
	Key func() string
	// Via, if set, is the client of Store. If it connects to an agent on this host, and the node's
	// name was not specified, the instances get that agent's node. Their IDs stay the same. On the
	// agent's socket, their default address is that agent's, unless this process has another network.
	Via *sdk.Client
	// Rights signals a change of the host's rights, which the registrar then acts on at once.
	Rights <-chan struct{}
}

// ErrClosed is returned by methods of a Registrar that was closed.
var ErrClosed = errors.New("registrar is closed")

// ErrRestart means that Reload was given a change that requires a restart.
var ErrRestart = errors.New("cannot be changed by a reload: restart the registrar")

// A Registrar keeps this host's instances registered. It is safe for concurrent use.
type Registrar struct {
	store   Store
	via     *sdk.Client // Options.Via; may be nil
	logger  *slog.Logger
	runner  *probe.Runner
	file    *leaseFile
	reports *reportFile
	opened  time.Time
	wake    chan struct{}
	rights  <-chan struct{} // Options.Rights
	onHeld  func(id int64)  // Options.OnHeld; may be nil
	resumes bool            // Options.ResumeDrain
	cancel  context.CancelFunc
	ended   chan struct{} // closed when the reconciler's goroutine has ended

	reconciler *reconciler

	// started is closed when the batch of Options.OnBatch ends, or by Open if there is none.
	started chan struct{}

	textPending atomic.Bool // set while the reconciler is due to be woken for a report's new text

	// verifications counts the passes that VerifyReload has requested, and outcome is the result of
	// the latest that has ended.
	verifications atomic.Int64
	outcome       atomic.Pointer[passOutcome]

	// inherited holds the stored health of the adopted instances whose checks have too few results
	// to replace it. Each map is immutable.
	inherited atomic.Pointer[map[registry.Ref]*registry.Health]
	// isDrained is the function of ProvideDrains.
	isDrained atomic.Pointer[func(context.Context, registry.Ref) bool]

	mayFollow func(context.Context, string, registry.Ref) error // Options.MayFollow; may be nil

	// The address resolver and its cache. Only the reconciler's goroutine uses them.
	resolver   *resolver
	resolved   map[string]string
	resolvedAt time.Time

	// observe is nil except in `muster agent`; see host.go. The other fields hold the host's
	// address, the setting that it was resolved from, and when.
	observe            func(hostrecord.Lease)
	hostAddr, hostSpec string
	hostAddrAt         time.Time
	nodeChanges        atomic.Int64 // see hostrecord.Lease.NodeChanges

	closing sync.Mutex // serializes Close and Abandon; taken before mu

	// Its mutex serializes changes to definitions and their checks. Lock it before mu.
	defining struct {
		sync.Mutex
		sources map[string]map[registry.Ref]ServiceConfig
		// The last address resolved for each address setting, such as "iface:eth0".
		addrs map[string]string
		// The field holds maps each source of definitions to the reasons that the source passed to
		// HoldBack.
		holds map[string]map[string]string
		// maintenance is the argument of SetMaintenance.
		maintenance map[registry.Ref]string
		// The field batches counts the batches that the method Batch has opened and that are still
		// open. The field "leaving" holds the definitions that were removed while a batch was open.
		batches int
		leaving map[registry.Ref]definition
		// crashes holds the instances whose crashes a source has reported, until they are removed
		// or return.
		crashes map[registry.Ref]crashReport
		// passed holds, for each check, when it or what it replaced was last seen to pass. It is
		// updated whenever the definitions change; see verify.go.
		passed map[probe.Key]time.Time
		// changed holds when each instance was added or changed, unless that was during the start.
		changed map[registry.Ref]time.Time
	}

	mu struct { // guards the state shared between the reconciler's goroutine and Registrar's methods
		sync.Mutex
		cfg  Config
		defs map[registry.Ref]definition
		// nodeDefs holds the node checks by ID.
		nodeDefs map[string]nodeDefinition
		// registrants maps each check to the user who defined it. The map is replaced before new
		// checks start.
		registrants map[probe.Key]string
		provided    map[registry.CheckKind]probeFunc
		draining    bool
		away        bool // set if Drain timed out because the store did not respond
		spare       bool // the value of leaseHolder.spare when the status was published
		closed      bool
		drained     chan struct{} // closed once the drain has been written to the store
		status      Status
	}
}

// Open starts a registrar. It does not wait for the store, and fails only on permanent errors such
// as an invalid configuration or a lease file that cannot be locked. ctx applies only to the call.
func Open(ctx context.Context, cfg Config, opts Options) (*Registrar, error) {
	if opts.Store == nil {
		return nil, invalid("Options.Store is required")
	}
	if err := cfg.Normalize(); err != nil {
		return nil, err
	}
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	opts.Logger = cmp.Or(opts.Logger, slog.New(slog.DiscardHandler))
	if opts.Random == nil {
		opts.Random = rand.Float64
	}
	file, mem, err := openLeaseFile(cfg.Lease.File, cfg.Node.Name, opts.Logger)
	if err != nil {
		return nil, err
	}
	r := &Registrar{store: opts.Store, logger: opts.Logger, file: file, wake: make(chan struct{}, 1), ended: make(chan struct{})}
	r.mayFollow, r.observe, r.started = opts.MayFollow, opts.OnLease, make(chan struct{})
	r.rights, r.onHeld, r.resumes, r.via = opts.Rights, opts.OnHeld, opts.ResumeDrain, opts.Via
	r.opened, r.mu.cfg, r.mu.provided = time.Now(), cfg, map[registry.CheckKind]probeFunc{}
	r.defining.sources, r.defining.addrs = map[string]map[registry.Ref]ServiceConfig{}, map[string]string{}
	r.defining.holds, r.defining.leaving = map[string]map[string]string{}, map[registry.Ref]definition{}
	r.defining.crashes, r.defining.changed = map[registry.Ref]crashReport{}, map[registry.Ref]time.Time{}
	r.outcome.Store(new(passOutcome))
	actx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	r.cancel = cancel
	lease := &leaseHolder{
		store: opts.Store, file: file, logger: opts.Logger, random: opts.Random, ttl: cfg.Lease.TTL,
		key: opts.Key, keepLease: r.observe != nil, name: cfg.Node.Name, owner: cfg.Node.Name,
		// Use the clock too, so that the epoch increases across restarts even if the lease file is
		// lost.
		epoch:    max(mem.Epoch+1, uint64(max(0, time.Now().UnixMilli()))),
		draining: opts.ResumeDrain && mem.Draining,
	}
	r.reconciler = &reconciler{
		store: opts.Store, logger: opts.Logger, random: opts.Random, ttl: cfg.Lease.TTL,
		awaits: r.Awaits, nodeAddr: r.nodeAddr, lease: lease, instances: instanceTable{},
		copies: &copyNames{enabled: opts.AppendPorts, claimed: make(chan []registry.Ref, 1)},
	}
	if opts.Via != nil && cfg.Node.isDefault {
		r.reconciler.hostAgent.client = opts.Via
	}
	r.mu.draining = lease.draining
	r.reports = openReportFile(file, opts.Logger, r.checksToSave, r.wakeReconciler)
	r.reconciler.handle(lease.adopt(mem))
	r.resolver = r.newResolver(actx, cfg.Store.Endpoints, lease.call)
	r.runner, err = probe.Open(ctx, probe.Config{
		Logger: opts.Logger, Parallel: opts.Parallel, Probe: r.withLocalProbes(opts.Probe), Random: opts.Random,
		OnChange: r.checkChanged, OnOutput: func(probe.Key) { r.wakeReconciler() },
		Resume: r.reports.resume, Owner: r.registrantOf,
		OnHistory: func(probe.Key) { r.reports.save(false) },
		// The host's record cannot mark the failure of a node check as provisional.
		NoEarlyDetection: func(k probe.Key) bool { return opts.NoEarlyDetection || k.Instance.NS == nodeNamespace },
	})
	if err == nil {
		err = r.rebuildDefinitions()
	}
	if err != nil {
		cancel()
		file.close()
		return nil, err
	}
	r.warnAboutCommaTags(cfg)
	r.warnAboutNames(cfg.Services...)
	r.reports.save(true)
	if opts.OnBatch != nil {
		done := r.Batch()
		opts.OnBatch(sync.OnceFunc(func() {
			close(r.started)
			done()
			r.wakeReconciler() // another batch may still be open
		}))
	} else {
		close(r.started)
	}
	go r.run(actx)
	return r, nil
}

// wakeReconciler wakes the reconciler's goroutine without blocking.
func (r *Registrar) wakeReconciler() { chanutil.Signal(r.wake) }

// run is the reconciler's goroutine.
func (r *Registrar) run(ctx context.Context) {
	defer close(r.ended)
	defer r.reconciler.lease.dropRenewal()
	lastLogged, verifications := "", int64(0)
	for ctx.Err() == nil {
		// Resolve the addresses first, so that the checks run even if the store is unreachable.
		resolveErr := r.resolveAddrs() //nolint:contextcheck // the resolver has the registrar's context
		if localnode.RefusalOf(resolveErr) != nil {
			resolveErr = accessError{nameServices(resolveErr, r.definitions())}
		}
		r.mu.Lock()
		draining := r.mu.draining
		r.mu.Unlock()
		if draining != r.reconciler.lease.draining {
			// retry at once: a drain must not wait for the backoff to pass
			r.reconciler.retryAt = time.Time{}
			r.reconciler.lease.setDraining(draining)
		}
		if text := errorText(resolveErr); text != lastLogged {
			lastLogged = text
			switch {
			case resolveErr == nil || draining:
			case localnode.RefusalOf(resolveErr) != nil: // the pass below reports it
			case errors.As(resolveErr, new(accessError)):
				r.logger.Warn("services cannot be registered without access to the cluster", "error", resolveErr)
			default:
				r.logger.Warn("services cannot be registered until this host has an address", "error", resolveErr)
			}
		}
		if requested := r.verifications.Load(); requested != verifications {
			// The cause of an earlier refusal may be gone.
			verifications, r.reconciler.retryAt = requested, time.Time{}
			r.reconciler.retryRejected()
		}
		claiming := r.reconciler.copies.claiming.Load()
		next, done := r.reconciler.step(ctx, func() map[registry.Ref]desiredRecord {
			return r.desiredRecords(draining)
		}, time.Now)
		if resolveErr != nil { // an address is not available yet
			next = minTime(next, time.Now().Add(time.Second))
		}
		r.publish(draining && done, resolveErr)
		r.publishLease() //nolint:contextcheck // the resolver has the registrar's context
		r.publishOutcome(verifications)
		if claiming {
			r.answerClaim()
		}
		r.wait(ctx, next)
	}
}

const (
	// historyPoll is how often an idle registrar checks whether the cluster was restored or
	// replaced.
	historyPoll = time.Second
	// historyJitter is the maximum random delay before a host registers again after the cluster was
	// restored or replaced. It keeps all hosts from registering at once.
	historyJitter = time.Second
)

// wait blocks until the time "next". It returns earlier if the reconciler is woken, or shortly
// after the cluster's history ID or the host's key changes.
func (r *Registrar) wait(ctx context.Context, next time.Time) {
	rc := r.reconciler
	timer := time.NewTimer(time.Until(next))
	defer timer.Stop()
	var poll <-chan time.Time
	if rc.lease.id != 0 || rc.failures > 0 {
		ticker := time.NewTicker(historyPoll)
		defer ticker.Stop()
		poll = ticker.C
	}
	for before, key := rc.lease.storeHistory(), rc.lease.currentKey(); ; {
		select {
		case <-ctx.Done():
			return
		case <-r.wake:
			return
		case <-r.rights:
			// The renewal reveals a withdrawn service, and the retries a granted one.
			rc.retryAt = time.Time{}
			rc.lease.makeDue()
			rc.retryRejected()
			return
		case <-timer.C:
			return
		case <-poll:
			if rc.lease.historyChanged() || rc.lease.storeHistory() != before || rc.lease.currentKey() != key {
				poll, rc.retryAt = nil, time.Time{}
				rc.lease.makeDue()
				timer.Reset(time.Duration(rc.random() * float64(historyJitter)))
			}
		}
	}
}

func minTime(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

func checksOf(defs map[registry.Ref]definition) map[probe.Key]registry.Check {
	out := map[probe.Key]registry.Check{}
	for ref, d := range defs {
		for id, c := range d.checks {
			if !d.unresolved || c.Kind == registry.CheckTTL {
				out[probe.Key{Instance: ref, Check: id}] = c
			}
		}
	}
	return out
}

// Checks returns the state of all checks.
func (r *Registrar) Checks() map[probe.Key]probe.State { return r.runner.States() }

// startsHealthy reports whether a check's initial status lets its instance receive traffic.
func (r *Registrar) startsHealthy(k probe.Key) bool {
	for _, d := range r.nodeDefinitions() {
		if d.key() == k {
			return d.checks[k.Check].Initial.Serving()
		}
	}
	return r.definitions()[k.Instance].checks[k.Check].Initial.Serving()
}

// checksToSave returns the checks whose state must survive a restart. These are all ttl checks, and
// all failing checks whose initial status is healthy. The latter would otherwise appear healthy
// after the restart. Of any other check, only its history is saved, if it has one.
func (r *Registrar) checksToSave() map[probe.Key]probe.State {
	states := r.Checks()
	for k, s := range states {
		switch {
		case !s.Deadline.IsZero(), !s.Status.Serving() && r.startsHealthy(k):
		case s.History != "":
			states[k] = probe.State{History: s.History}
		default:
			delete(states, k)
		}
	}
	return states
}

func (r *Registrar) checkChanged(k probe.Key, s probe.State) {
	if k.Instance.NS == nodeNamespace {
		r.nodeChanges.Add(1)
	}
	r.wakeReconciler()
	if s.Deadline.IsZero() && s.Decided && r.startsHealthy(k) {
		r.reports.save(true)
	}
}

// Report sets the status of a ttl check. With a lease file, the report and its deadline survive a
// restart, but not a reboot.
func (r *Registrar) Report(k probe.Key, s registry.Status, output string) error {
	before, _ := r.runner.State(k)
	if err := r.runner.Report(k, s, output); err != nil {
		return err
	}
	r.reports.save(before.Last != s)
	// A new text alone is not urgent, and some services send one with every report.
	if before.Output != output && s == registry.StatusPassing &&
		r.definitions()[k.Instance].checks[k.Check].Consul && !r.textPending.Swap(true) {
		time.AfterFunc(healthGap, func() {
			r.textPending.Store(false)
			r.wakeReconciler()
		})
	}
	return nil
}

// Config returns the current configuration.
func (r *Registrar) Config() Config {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.cfg
}

// Reload replaces the configuration. It validates all of cfg first, and changes nothing on error.
// The lease and unchanged instances are kept. Changing the store, node name, lease or API settings
// returns [ErrRestart].
func (r *Registrar) Reload(cfg Config) error {
	if err := cfg.Normalize(); err != nil {
		return err
	}
	if err := cfg.Validate(); err != nil {
		return err
	}
	defer r.reports.save(true)
	r.defining.Lock()
	defer r.defining.Unlock()
	for _, services := range r.defining.sources {
		for _, s := range services {
			if _, err := cfg.definition(&s, placeholderAddr); err != nil {
				return invalid("node: service %q: %w", s.Name, err)
			}
		}
	}
	if err := r.configure(cfg); err != nil {
		return err
	}
	defer r.wakeReconciler()
	return r.rebuildDefinitions()
}

// configure replaces the configuration, unless the change requires a restart.
func (r *Registrar) configure(cfg Config) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.closed {
		return ErrClosed
	}
	old := r.mu.cfg
	for _, f := range []struct {
		name string
		same bool
	}{
		{"store.endpoints", slices.Equal(old.Store.Endpoints, cfg.Store.Endpoints)},
		{"store.tls", old.Store.TLS == cfg.Store.TLS},
		{"store.user", old.Store.User == cfg.Store.User && old.Store.PasswordFile == cfg.Store.PasswordFile},
		{"node.name", old.Node.Name == cfg.Node.Name},
		{"lease", old.Lease == cfg.Lease},
		{"api", old.API == cfg.API},
	} {
		if !f.same {
			return invalid("%s %w", f.name, ErrRestart)
		}
	}
	r.mu.cfg = cfg
	r.warnAboutCommaTags(cfg)
	r.warnAboutNames(cfg.Services...)
	return nil
}

// warnAboutCommaTags logs tags that look like a comma-separated list. A tag that contains '=' is
// exempt, because it is a setting for a program such as Traefik.
func (r *Registrar) warnAboutCommaTags(cfg Config) {
	for _, s := range cfg.Services {
		for _, tag := range s.Tags {
			if strings.Contains(tag, ",") && !strings.Contains(tag, "=") {
				r.logger.Warn("a tag contains a comma and is treated as a single tag, also in DNS lookups; "+
					"to set several tags, use separate list items",
					"service", s.Name, "tag", tag)
			}
		}
	}
}

// Close deregisters all instances, revokes the lease and stops the registrar. It waits up to a few
// seconds for the store. If ctx is done, it gives up earlier, but allows at least one second. If it
// returns an error, the lease is left to expire. Close may be called more than once.
func (r *Registrar) Close(ctx context.Context) error {
	return r.CloseBecause(ctx, removal.Deregistered)
}

// CloseBecause is like Close, and tells readers the cause of the instances' removal.
func (r *Registrar) CloseBecause(ctx context.Context, cause removal.Cause) error {
	if !r.stop(false) {
		return nil
	}
	timeout := storeTimeout
	r.mu.Lock()
	if r.mu.away {
		timeout = shortStoreTimeout
	}
	r.mu.Unlock()
	ctx, release := ctxutil.Context(ctx, ctxutil.Grace)
	defer release()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := r.reconciler.leave(ctx, cause)
	r.file.close()
	return err
}

// Abandon stops the registrar without contacting the store. The registrations remain until the
// lease expires, unless a registrar with the same lease file adopts the lease first.
func (r *Registrar) Abandon() {
	if r.stop(true) {
		r.reconciler.lease.noteStopped()
		r.file.close()
	}
}

// stop stops the goroutines and reports whether this was the first call. If keepReports is set, it
// saves the state of ttl checks for the next process.
func (r *Registrar) stop(keepReports bool) bool {
	r.closing.Lock()
	defer r.closing.Unlock()
	r.mu.Lock()
	first := !r.mu.closed
	r.mu.closed = true
	r.mu.Unlock()
	if !first {
		return false
	}
	r.cancel()
	<-r.ended
	r.reports.close(keepReports)
	_ = r.runner.Close()
	return true
}

func hex(id int64) string { return strconv.FormatInt(id, 16) }
