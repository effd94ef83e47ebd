package link

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
)

const (
	// lockTTL is the TTL of the replicator's lock. After the active replicator dies, a standby must
	// wait this long to take over.
	lockTTL = 10 * time.Second
	// The backoff doubles from minRetry to maxRetry. If the size limit is exceeded, the delay is
	// sizeRetry instead, because each attempt lists the whole source.
	minRetry, maxRetry, sizeRetry = 100 * time.Millisecond, 5 * time.Second, 5 * time.Minute
)

// A replicator maintains one replica. Only the goroutine of Run uses it.
type replicator struct {
	layout
	cfg   Config
	log   *slog.Logger
	local linkstate.Identity // the identity of the local cluster when the cursor was last read

	// unstored is the source cluster that an operator accepted with --accept-source. It is set only
	// if that decision could not be saved because the store was full.
	unstored   *linkstate.Identity
	unstoredAt int64 // the local revision of that decision

	guard     []sdk.Cmp        // transaction comparisons that succeed only while the lock is held
	cursor    linkstate.Cursor // the stored cursor
	cursorRev int64
	held      contents // a summary of the keys in the replica
	skipped   map[string]skippedKey
	logged    map[string]bool // the skipped keys that were already logged
	retained  map[string]bool // keys whose deletion from the replica is postponed
	conn      binding.Conn    // the latest connection to the source
	foreign   []string        // endpoints of other clusters, excluded from conn
	full      bool            // the last attempt failed for lack of space
	limits    txnLimits
	nextWrite time.Time
	reported  time.Time // when an error was last written to the cursor
	denied    bool      // whether that error was a denial

	unedited    contents              // the value of held before load found local edits
	overwritten linkstate.Overwritten // what the next cursor reports
	holds       holds
	loggedHolds map[string]bool // the held keys that were already logged
}

// Run replicates the source until ctx is done, and then returns nil. It retries while either
// cluster is unreachable. It returns an error if it cannot start without an operator's action, and
// [ErrForgotten] once the link has been removed.
func Run(ctx context.Context, cfg Config) error {
	if err := cfg.Validate(); err != nil {
		return err
	}
	if cfg.Client == nil {
		return errors.New("link: no store; set Config.Client")
	}
	cfg.DC = strings.ToLower(cfg.DC)
	cfg.MaxCount, cfg.MaxBytes = cmp.Or(cfg.MaxCount, DefaultMaxCount), cmp.Or(cfg.MaxBytes, DefaultMaxBytes)
	c := &replicator{layout: cfg.layout(), cfg: cfg, limits: defaultLimits, loggedHolds: map[string]bool{}}
	c.log = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)).With("dc", cfg.DC, "copy", c.to)
	started, backoff := false, retry.Jittered(minRetry, maxRetry)
	for {
		err := c.join(ctx)
		if err == nil && !started && cfg.AcceptSource {
			err = c.accept(ctx)
		}
		if err == nil {
			started = true
			since := time.Now()
			err = c.runLocked(ctx)
			if time.Since(since) > maxRetry {
				backoff.Reset()
			}
		}
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, ErrForgotten), !started && errors.As(err, new(permanentError)):
			return err
		case !started && isDenied(err) && c.cfg.LocalName != "":
			return fmt.Errorf("the local cluster refuses the link: %w", c.withLocalTokenRemedy(err))
		case !started && isDenied(err):
			return fmt.Errorf("the local cluster refuses the link: %w; 'muster ctl dc admit %s --writer' creates a user for the link", err, cfg.DC)
		case isDenied(err) && c.cfg.LocalName != "":
			err = c.withLocalTokenRemedy(err)
		}
		c.log.Warn("a request to the local cluster failed; retrying", "error", err)
		backoff.Wait(ctx)
	}
}

func isDenied(err error) bool {
	return errors.Is(err, sdk.ErrPermissionDenied) || errors.Is(err, sdk.ErrUnauthenticated)
}

// runLocked acquires the lock and replicates until the lock is lost.
func (c *replicator) runLocked(ctx context.Context) error {
	session, err := sdk.NewSession(ctx, c.cfg.Client, sdk.WithTTL(lockTTL))
	if errors.Is(err, sdk.ErrNoSpace) {
		return c.explainLocal("locking", err)
	}
	if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := ctxutil.Context(ctx, ctxutil.Grace)
		defer cancel()
		_ = session.Close(ctx) // on failure, the lease expires by its TTL
	}()
	c.log.Info("standing by until this replicator acquires the link's lock")
	l, err := lock.NewMutex(session, c.state+"lock").Lock(ctx)
	if err != nil {
		return err
	}
	c.log.Info("this replicator is active")
	c.guard = l.Guard()

	var watching sync.WaitGroup
	defer watching.Wait()
	locked, end := context.WithCancelCause(ctx)
	defer end(nil)
	defer context.AfterFunc(l.Context(), func() { end(lock.ErrNotHeld) })() //nolint:contextcheck // the lock's context ends replication
	watching.Go(func() {
		for _, err := range c.cfg.Client.Watch(locked, l.Key(), sdk.WithRev(l.Token().Revision), sdk.WithFilterPut()) {
			if err == nil { // if the watch fails, the next write detects the loss of the lock
				end(lock.ErrNotHeld)
			}
		}
	})
	return c.replicate(locked)
}

// replicate copies from the source, restarting from the stored cursor after each failure.
func (c *replicator) replicate(ctx context.Context) error {
	backoff := retry.Jittered(minRetry, maxRetry)
	for {
		c.holds = holds{}
		if err := c.readCursor(ctx); err != nil {
			return err
		}
		heard, began, wasFull := c.cursor.Heard, time.Now(), c.full
		err := c.copyFromSource(ctx)
		if ctx.Err() != nil || errors.Is(err, errFenced) {
			return cmp.Or(context.Cause(ctx), err)
		}
		if !c.cursor.Heard.Equal(heard) {
			backoff.Reset()
		}
		wait := backoff.Next()
		if errors.Is(err, errTooLarge) {
			wait = sizeRetry
		}
		c.report(ctx, err)
		if c.full = errors.Is(err, sdk.ErrNoSpace); c.full && wasFull && c.cursor.Heard.Equal(heard) {
			// Wait longer while the store is full, because each attempt lists the whole source.
			retry.Sleep(ctx, min(10*time.Since(began), time.Minute))
		}
		retry.Sleep(ctx, wait)
	}
}

// report logs why replication has stalled and stores the reason in the cursor for `muster ctl dc
// list`.
func (c *replicator) report(ctx context.Context, cause error) {
	next := c.cursor
	next.Error = fmt.Sprintf("%.400s", cause)
	// After exceeding a size limit, list the source again. Resuming the watch would replay the same
	// changes and hit the limit again, even after the source has shrunk.
	next.Relist = next.Relist || errors.Is(cause, errTooLarge) || errors.Is(cause, errTooMany)
	next.Warnings, next.Expires = c.warnings(), c.expiry()
	// If the store was full, a change could not be stored. Readers must then treat the replica as
	// stale.
	if errors.Is(cause, sdk.ErrNoSpace) {
		next.Relist, next.Outdated = true, max(next.Outdated, 1)
		if c.held.entries != nil {
			next.Count = c.held.count
		}
	}
	recent := next.Error == c.cursor.Error || (c.cursor.Error != "" || c.full) && time.Since(c.reported) < linkstate.Heartbeat
	// A denial is reported at once, because it explains the broken stream that preceded it.
	recent = recent && (c.denied || !isDenied(cause))
	if recent && next.Relist == c.cursor.Relist && next.Count == c.cursor.Count && !c.reported.IsZero() {
		return
	}
	c.reported, c.denied = time.Now(), isDenied(cause)
	c.log.Warn("replication has stalled; retrying", "error", cause)
	if err := c.commit(ctx, nil, next); err != nil {
		c.log.Warn("cannot store the link's error in the cursor", "error", err)
	}
}

// warnings returns the faults that do not stop replication.
func (c *replicator) warnings() (lines []string) {
	if c.cfg.Warnings != nil {
		lines = slices.Clone(c.cfg.Warnings())
	}
	if warning := c.foreignWarning(); warning != "" {
		lines = append(lines, warning)
	}
	return lines
}

// expiry returns the value of the cursor's field Expires.
func (c *replicator) expiry() int64 {
	if c.cfg.Expiry == nil {
		return 0
	}
	return max(0, c.cfg.Expiry().Unix())
}

// copyFromSource connects to the source, and lists and watches it until something fails.
func (c *replicator) copyFromSource(ctx context.Context) error {
	src, err := c.connect(ctx, false)
	if err != nil {
		return err
	}
	defer src.close()
	for compacted := false; ; {
		id, replaced, err := src.compare(ctx, c.cursor)
		c.holds = holds{older: id.Revision}
		if err == nil && replaced {
			err = c.markReplaced(ctx, id)
		}
		if err != nil {
			return err
		}
		release, err := c.released(ctx, id)
		if err != nil {
			return err
		}
		// The skipped, retained and held keys are known only in memory. If there were any, the
		// source must be listed again to find them.
		c.skipped, c.retained = map[string]skippedKey{}, map[string]bool{}
		gaps := c.cursor.Skipped > 0 || !c.cursor.Replaced.IsZero() || c.cursor.Held.Count > 0 || c.holdsUnknown()
		relist := compacted || gaps || c.full || c.cursor.Relist || c.cursor.Leased != c.leased || c.cursor.Addresses != c.registry
		if !relist {
			relist, err = c.load(ctx, func(sdk.KV) {})
		}
		if relist {
			err = c.relist(ctx, src, id, release)
		} else if !c.registry {
			c.holds.keys = map[string]hold{}
		}
		if err == nil {
			err = c.follow(ctx, src)
		}
		if compacted = errors.Is(err, sdk.ErrCompacted); !compacted && !errors.Is(err, errReleased) {
			return err
		}
		retry.Sleep(ctx, minRetry)
	}
}
