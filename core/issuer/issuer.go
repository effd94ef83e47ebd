package issuer

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// Config configures an Issuer. Dir, Name and Node are required.
type Config struct {
	// History, if not nil, records exports of the CA keys and refused enrollments.
	History *history.Log
	Dir     string   // the keyring's directory, which need not exist
	Name    string   // the member's name
	Hosts   []string // the names and addresses in the member's certificates
	// ManualFiles is set if the member uses TLS files other than the keyring's. Such a member holds
	// up a rotation.
	ManualFiles bool
	// PeersAuthenticated is set if only members can connect to the peer port, and only over TLS.
	// Otherwise the member neither sends nor fetches keys.
	PeersAuthenticated bool
	// ClientCertAuth is set if the member requires client certificates. An export records that.
	ClientCertAuth bool
	// InheritedCertAuth is set if that requirement came with the CA keys. New members inherit it.
	InheritedCertAuth bool

	Node       *node.Node
	Logger     *slog.Logger
	Registerer prometheus.Registerer
	// Connections returns the verified certificates of the open client connections.
	Connections func() []*x509.Certificate
	// OnSuccessor, if set, is called when a machine with a valid token must wait for an ephemeral
	// host's name.
	OnSuccessor func(ctx context.Context, user string)
	// WireError converts an error of the node or of its state to a gRPC status.
	WireError func(error) error
}

// An Issuer is one member's certificate authority. It is idle while neither the cluster nor the
// member has CAs. It is safe for concurrent use.
type Issuer struct {
	cfg     Config
	node    *node.Node
	log     *slog.Logger
	metrics *metrics
	limits  *limits
	leaf    leafCache

	ring     atomic.Pointer[keyring.Keyring] // nil until the member has keys
	failures atomic.Uint64
	wake     chan struct{} // asks Run to catch up now
	syncing  chan struct{} // held during sync

	files struct { // held while the keyring's directory is written
		sync.Mutex
		ring   *keyring.Keyring // the keyring that issued describes
		issued keyring.Issued
	}
	mu struct {
		sync.Mutex
		spare    []spareKeys
		replaced chan struct{} // closed when ring is replaced
		problems [numTasks]error
	}
}

// New returns an Issuer, with the keyring in cfg.Dir if there is one.
func New(cfg Config) (*Issuer, error) {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	i := &Issuer{
		cfg: cfg, node: cfg.Node, log: cfg.Logger, limits: newLimits(),
		wake: make(chan struct{}, 1), syncing: make(chan struct{}, 1),
	}
	i.mu.replaced = make(chan struct{})
	if keyring.Exists(cfg.Dir) {
		ring, err := keyring.Open(cfg.Dir)
		if err != nil {
			return nil, err
		}
		i.ring.Store(ring)
	}
	var err error
	if i.metrics, err = newMetrics(cfg.Registerer); err != nil {
		return nil, fmt.Errorf("cannot register the enrollment metrics: %w", err)
	}
	return i, nil
}

// Active reports whether this member has CA keys, and can therefore serve the exchange.
func (i *Issuer) Active() bool { return i.ring.Load() != nil }

// RenewalFailures returns how often this member has failed to renew its own certificates.
func (i *Issuer) RenewalFailures() uint64 { return i.failures.Load() }

// pollInterval is how often Run compares the keyring with the member's view, which costs no I/O. A
// member without CAs slows down to idleInterval; the member that adopts CAs wakes the others.
const (
	pollInterval = time.Second
	idleInterval = 30 * time.Second
)

// Run follows the replicated trust, renews the member's certificates and revokes orphaned tokens
// until ctx ends.
func (i *Issuer) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	// Renewal has its own goroutine, so that it never waits for a quorum.
	wg.Go(func() { i.keepCertificates(ctx) })

	timer := time.NewTimer(0)
	defer timer.Stop()
	backoff := retry.Jittered(100*time.Millisecond, 3*time.Second)
	idle := retry.Backoff{First: pollInterval, Max: idleInterval}
	for {
		woken := false
		select {
		case <-ctx.Done():
			return
		case <-i.wake:
			woken = true
		case <-timer.C:
		}
		var err error
		if woken || !i.isSettled() {
			err = i.sync(ctx)
		}
		if ctx.Err() == nil && !isTransient(err) {
			i.setProblem(following, err)
		}
		i.pollOrphans(ctx)
		switch {
		case err != nil:
			timer.Reset(backoff.Next())
		case i.Active():
			backoff.Reset()
			timer.Reset(pollInterval)
		default:
			timer.Reset(idle.Next())
		}
	}
}

// Bootstrap replicates the keyring's trust if the cluster has none, and lists this member. It waits
// for a quorum until ctx ends, and is safe to repeat.
func (i *Issuer) Bootstrap(ctx context.Context) error {
	backoff := retry.Jittered(20*time.Millisecond, time.Second)
	for {
		if err := i.sync(ctx); !isTransient(err) || errors.Is(err, node.ErrStopped) || !backoff.Wait(ctx) {
			return err
		}
	}
}

// A task is background work that can fail.
type task int

const (
	following task = iota
	renewing
	numTasks
)

// Problem returns what keeps this member from following the trust or from renewing its
// certificates, or nil. The lack of a quorum is not reported.
func (i *Issuer) Problem() error {
	i.mu.Lock()
	defer i.mu.Unlock()
	return errors.Join(i.mu.problems[:]...)
}

// setProblem records the outcome of a task, and logs a failure that differs from the last one.
func (i *Issuer) setProblem(t task, err error) {
	i.mu.Lock()
	old := i.mu.problems[t]
	i.mu.problems[t] = err
	i.mu.Unlock()
	if err != nil && (old == nil || old.Error() != err.Error()) {
		i.log.Warn("cannot keep this member's CA keys and certificates up to date", "error", err)
	}
}

// errConflict means that the trust changed between reading and replacing it.
var errConflict = errors.New("the CAs were changed concurrently: try again")

// isTransient reports whether err needs no remedy other than a retry.
func isTransient(err error) bool {
	transient := []error{
		errConflict, node.ErrNoLeader, node.ErrLeaderChanged, node.ErrTimeout, node.ErrTooManyRequests, node.ErrStopped,
		context.DeadlineExceeded, context.Canceled,
	}
	return slices.ContainsFunc(transient, func(t error) bool { return errors.Is(err, t) })
}

// latest returns a view that reflects every change acknowledged before the call.
func (i *Issuer) latest(ctx context.Context) (*machine.View, error) {
	if err := i.node.ReadBarrier(ctx); err != nil {
		return nil, err
	}
	return i.node.View(), nil
}

// self is the caller of the changes that a member proposes on its own behalf.
var self access.Caller

// propose replicates a change. The changes without a user share one account of the member's write
// capacity, so that many hosts that enroll at once cannot displace its clients.
func (i *Issuer) propose(ctx context.Context, by access.Caller, c *auth.Change) error {
	if err := i.checkLevel(ctx, c); err != nil {
		return err
	}
	res, err := i.node.Propose(node.WithAddress(ctx, "enrollment"), machine.Enrollment, c.Encode(), by.User,
		by.Revision)
	i.cfg.History.Attribute(res.ID, callerAddress(ctx))
	return err
}

// checkLevel returns an error unless all members can apply c.
func (i *Issuer) checkLevel(ctx context.Context, c *auth.Change) error {
	if !c.NamesUnixUsers() {
		return nil
	}
	return i.node.Allow(ctx, "a grant to a Unix user", machine.UnixUsersSince)
}

// replaceTrust replicates next if the trust is still at the generation previous. Otherwise it
// returns errConflict.
func (i *Issuer) replaceTrust(ctx context.Context, by access.Caller, previous uint64, next enroll.Trust) error {
	// The view is at least as new as previous. If it is newer, the change is refused.
	t := i.node.View().Auth.Trust()
	reset := t != nil && keyring.Replaces(&next, t)
	err := i.propose(ctx, by, &auth.Change{SetTrust: &auth.TrustChange{Previous: previous, Trust: next, Reset: reset}})
	if _, refused := errors.AsType[*enroll.Refusal](err); refused && generation(i.node.View()) != previous {
		return errConflict
	}
	return err
}

// generation returns the generation of the trust in v, or 0 if there is none.
func generation(v *machine.View) uint64 {
	if t := v.Auth.Trust(); t != nil {
		return t.Generation
	}
	return 0
}
