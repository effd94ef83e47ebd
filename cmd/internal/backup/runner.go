package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/files/blob"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
	"github.com/musterhq/muster/sdk"
)

// startupPeriod is how long after the start a storage that was never written counts as
// misconfigured if it refuses the runner. Later refusals are outages.
const startupPeriod = time.Minute

// A runner holds what lasts as long as the process.
type runner struct {
	cfg      Config
	log      *slog.Logger
	metrics  *metrics
	client   *sdk.Client
	started  time.Time
	abort    context.CancelCauseFunc // ends Run with a fatalError
	throttle throttle

	worker   atomic.Pointer[worker]          // nil on a standby
	opened   atomic.Pointer[archive.Catalog] // the timelines' histories when the archive was opened
	unopened atomic.Bool                     // the last attempt to open the archive failed
	written  atomic.Bool                     // an upload has succeeded

	mu     sync.Mutex
	faults faults
	logged map[operation]bool // the faults that were logged
}

// A fatalError is a misconfiguration that ends the runner.
type fatalError struct{ error }

// Run backs up the cluster until ctx ends, and then uploads what it has read. It retries all
// failures, except for a misconfiguration that it finds at the start, and [ErrForeignArchive].
func Run(ctx context.Context, cfg Config) error {
	if err := cfg.Validate(); err != nil {
		return err
	}
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	r := &runner{
		cfg: cfg, log: cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)),
		started: time.Now(), abort: abort, faults: faults{}, logged: map[operation]bool{},
	}
	r.metrics = newMetrics(cfg.Metrics, r.lag)
	if err := r.run(ctx); err != nil {
		return err
	}
	if fatal, ok := errors.AsType[fatalError](context.Cause(ctx)); ok {
		return fatal.error
	}
	return nil
}

func (r *runner) run(ctx context.Context) (err error) {
	v := r.openArchive(ctx)
	if ctx.Err() != nil {
		return nil
	}
	// The client stays with one cluster, or its restored successor, whatever else the endpoints
	// lead to.
	b := binding.New(binding.Config{Policy: binding.Strict, Logger: r.log, Origin: func() binding.Origin {
		return binding.Origin{Recognize: r.recognize}
	}})
	cluster := r.cfg.Cluster
	cluster.Logger, cluster.Internal.Binding = r.log, b
	if r.client, err = sdk.Open(ctx, cluster); err != nil {
		return err
	}
	defer r.client.Close()
	if r.cfg.Connected != nil {
		defer r.cfg.Connected(ctx, r.client)()
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { b.Monitor(ctx, r.client.Conn().(binding.Conn)) })
	if !r.checkAccess(ctx) {
		wg.Go(func() {
			for retry.Sleep(ctx, silenceLimit) && !r.checkAccess(ctx) {
			}
		})
	}
	if r.mayWrite(r.opened.Load()) && r.cfg.Ready != nil && ctx.Err() == nil {
		r.cfg.Ready()
	}
	h := herald{runner: r}
	defer h.retire()
	for backoff := newBackoff(); ctx.Err() == nil; v = r.openArchive(ctx) {
		if v == nil {
			h.report(ctx)
		} else {
			h.retire()
			r.serve(ctx, v)
			backoff.Reset()
		}
		if !backoff.Wait(ctx) {
			break
		}
	}
	return nil
}

func newBackoff() retry.Backoff { return retry.Jittered(pollInterval/5, 6*pollInterval) }

// openArchive opens or creates the archive. It returns nil after a failure.
func (r *runner) openArchive(ctx context.Context) *vault.Vault {
	v, err := vault.Create(ctx, tolerantStore{r.cfg.Store}, vault.Encryption{Recipients: r.cfg.Recipients, None: r.cfg.Unencrypted})
	var c *archive.Catalog
	if err == nil {
		c, err = v.Catalog(ctx)
	}
	r.unopened.Store(err != nil)
	r.noteStorage(ctx, opList, err)
	if err != nil {
		return nil
	}
	histories := new(archive.Catalog) // the whole listing is too large to keep
	for _, t := range c.Timelines {
		histories.Timelines = append(histories.Timelines, &archive.Timeline{History: t.History})
	}
	r.opened.Store(histories)
	return v.WithKeys(r.cfg.Keys)
}

// recognize compares the cluster at an endpoint with the one that was last archived.
func (r *runner) recognize(ctx context.Context, endpoint string) binding.Evidence {
	c := r.opened.Load()
	if c == nil || len(c.Timelines) == 0 {
		return binding.Plausible
	}
	newest := c.Timelines[len(c.Timelines)-1].History
	switch seen := r.client.Conn().(binding.Conn).Probe(ctx, endpoint).History; {
	case seen == newest:
		return binding.Match
	case seen.Lineage == newest.Lineage:
		return binding.Plausible
	}
	return binding.NoMatch
}

// checkAccess ends the runner if the cluster refuses it. It reports whether the cluster answered.
func (r *runner) checkAccess(ctx context.Context) bool {
	// After a linearizable read, at least one member knows of a role that was just granted.
	_, err := r.client.Get(ctx, backupstatus.Prefix)
	if err == nil {
		_, a := r.survey(ctx, archive.Anchor{}, r.history(), silenceLimit, "")
		if err = a.err; err == nil {
			a.feed.close()
			return true
		}
	}
	switch {
	case errors.Is(err, sdk.ErrPermissionDenied):
		err = fmt.Errorf("%w: the runner needs the role %s: enroll it with a token from 'muster ctl token create --for backup', "+
			"or run 'muster backup create-role' and 'muster ctl user grant-role USER %[2]s'", err, source.Role)
	case errors.Is(err, sdk.ErrUnauthenticated):
		err = fmt.Errorf("%w: check --user and --password-file, or enroll with --enroll-file and a token from 'muster ctl token create --for backup'", err)
	case errors.Is(err, source.ErrUnsupported):
	default:
		if ctx.Err() == nil && r.throttle.allows(time.Now(), "access") {
			r.log.Warn("waiting for the cluster", "endpoints", r.client.Endpoints(), "error", err)
		}
		return false
	}
	r.abort(fatalError{fmt.Errorf("the cluster refuses the backup: %w", err)})
	return true
}

// note records the result of an operation. It ignores failures after the end of ctx.
func (r *runner) note(ctx context.Context, op operation, err error) {
	if err != nil && ctx.Err() != nil {
		return
	}
	now := time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		if r.logged[op] {
			r.log.Info("recovered from a failure", "operation", op, "after", now.Sub(r.faults[op].since).Round(time.Millisecond))
		}
		delete(r.faults, op)
		delete(r.logged, op)
		return
	}
	r.metrics.failures.WithLabelValues(string(op)).Inc()
	r.faults.add(now, op, err)
	if r.throttle.allows(now, string(op)) {
		r.logged[op] = true
		r.log.Warn(op.failure()+"; retrying", "error", err)
	}
}

// noteStorage is like note, but ends a runner whose storage has never worked and never will.
func (r *runner) noteStorage(ctx context.Context, op operation, err error) {
	hopeless := blob.IsPermanent(err) || errors.Is(err, archive.ErrVersion) || errors.Is(err, archive.ErrDamaged)
	if hopeless && !r.written.Load() && time.Since(r.started) < startupPeriod {
		r.abort(fatalError{fmt.Errorf("cannot use the destination given as --to: %w", err)})
		return
	}
	r.note(ctx, op, err)
}

// isFailing reports whether the last attempt of any of the operations failed.
func (r *runner) isFailing(ops ...operation) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(ops, func(op operation) bool { return !r.faults[op].since.IsZero() })
}

// lateness calls [faults.lateness] with the runner's limits.
func (r *runner) lateness(now time.Time, s standing) (since time.Time, reason string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.faults.lateness(now, s, r.cfg.Interval, min(2*silenceLimit, r.cfg.LateAfter/2))
}

// lag returns the value of the metric of that name.
func (r *runner) lag() float64 {
	if w := r.worker.Load(); w != nil {
		return w.lag(time.Now()).Seconds()
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if f, failing := r.faults[opList]; failing && r.unopened.Load() {
		return time.Since(f.since).Seconds()
	}
	return 0
}
