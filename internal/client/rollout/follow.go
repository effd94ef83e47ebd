package rollout

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/announced"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/sdk"
)

const (
	leaseTTL = 10 * time.Second
	// staleStartDelay is how long a starting reader waits for a quorum. It outlasts an election.
	staleStartDelay = 3 * time.Second

	firstBackoff, maxBackoff = 100 * time.Millisecond, 10 * time.Second
)

// ReaderConfig configures [Follow]. Client, Key and Select are required.
type ReaderConfig struct {
	Client *sdk.Client
	Key    string
	// Host and Program name the reader. They default to the names of the host and the executable.
	Host, Program string
	Logger        *slog.Logger

	// Select puts a value of the view into use, by the rule of [configrecord.Selector], and returns
	// the report. Follow adds the version, host, program and instances. The lease is renewed while
	// it runs.
	Select func(configrecord.View) configrecord.Report
	// Retry, if set, receives a signal when Select would return another report.
	Retry <-chan struct{}
}

// A follower is the state of Follow. Its other goroutines share only wake and lease.
type follower struct {
	ReaderConfig
	record string
	wake   chan struct{}
	lease  atomic.Int64 // 0 if there is none
	// watchRecords starts the watches of the records, once the reader is known to have access.
	watchRecords func()
}

// Follow applies the key's values and takes part in its rollouts. It calls Select in the
// calling goroutine, and returns when ctx ends, the client is closed, or the first read of the key
// fails permanently.
func Follow(ctx context.Context, cfg ReaderConfig) error {
	if err := configrecord.CheckKey(cfg.Key); err != nil {
		return err
	}

	host, _ := os.Hostname() // the name is only displayed
	cfg.Host, cfg.Program = cmp.Or(cfg.Host, host), cmp.Or(cfg.Program, filepath.Base(os.Args[0]))
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)).With("key", cfg.Key)
	f := &follower{
		ReaderConfig: cfg,
		record:       configrecord.ReportPrefix(cfg.Key) + rand.Text(),
		wake:         make(chan struct{}, 1),
	}
	if err := f.start(ctx); err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	var workers sync.WaitGroup
	defer func() {
		cancel()
		workers.Wait()
		f.leave(ctx)
	}()

	defer announced.Notify(f.wake)()
	workers.Go(func() { f.renew(ctx) })
	workers.Go(func() { f.watch(ctx, f.Key) })
	f.watchRecords = sync.OnceFunc(func() {
		workers.Go(func() { f.watch(ctx, configrecord.OfferKey(f.Key)) })
		workers.Go(func() { f.watch(ctx, f.record, sdk.WithFilterPut()) })
	})
	return f.run(ctx)
}

// start applies the key alone, because an agent's cache serves no transactions.
func (f *follower) start(ctx context.Context) error {
	backoff := retry.Jittered(firstBackoff, time.Second)
	for timeout := staleStartDelay; ; timeout = requestTimeout {
		stored, err := f.readKey(ctx, timeout)
		if err == nil {
			f.Select(configrecord.View{Stored: stored})
		}
		if !isTransient(err) {
			return err
		}

		// Stale data does not show that the key is missing.
		stored, _ = f.readKey(ctx, requestTimeout, sdk.WithSerializable())
		if stored.Revision != 0 {
			f.Logger.Warn("the cluster does not answer; starting with a value that may be stale", "error", err)
			f.Select(configrecord.View{Stored: stored, Stale: true})
			return nil
		}
		if !backoff.Wait(ctx) {
			return errors.Join(ctx.Err(), err)
		}
	}
}

func (f *follower) run(ctx context.Context) error {
	backoff := retry.Jittered(firstBackoff, maxBackoff)
	for warned := false; ; {
		var again <-chan time.Time
		switch err := f.refresh(ctx); {
		case ctx.Err() != nil, errors.Is(err, sdk.ErrClosed):
			return cmp.Or(ctx.Err(), err)
		case err == nil:
			warned = false
			backoff.Reset()
		case isTransient(err), errors.Is(err, sdk.ErrLeaseNotFound):
			again = time.After(backoff.Next())
		default:
			if !warned {
				f.Logger.Warn("cannot take part in rollouts; following the key alone "+
					"(for access, use `muster ctl role set ROLE --keep --config PREFIX`)", "error", err)
			}
			if errors.Is(err, sdk.ErrPermissionDenied) {
				f.leave(ctx) // a report that cannot be updated would block every rollout
			}
			warned, again = true, time.After(backoff.Next())
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-again:
		case <-f.wake:
		case <-f.Retry:
		}
	}
}

// refresh reads the records, selects a value and reports it.
func (f *follower) refresh(ctx context.Context) error {
	r, err := send(ctx, f.Client, sdk.Txn{Then: viewOps(f.Key, sdk.OpGet(f.record))})
	if errors.Is(err, sdk.ErrPermissionDenied) {
		if stored, err := f.readKey(ctx, requestTimeout); err == nil {
			f.Select(configrecord.View{Stored: stored})
		}
	}
	if err != nil {
		return err
	}
	f.watchRecords()

	var previous sdk.KV
	view, reports := parseView(r)
	if len(reports) > 0 {
		previous = reports[0]
	}
	view.Rank = previous.CreateRevision
	report := f.Select(view)
	report.Instances = announced.Names(view.Cluster)
	return f.writeReport(ctx, report, previous)
}

// readKey returns the stored value, which is zero after an error.
func (f *follower) readKey(ctx context.Context, timeout time.Duration, opts ...sdk.Option) (configrecord.Value, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	r, err := f.Client.Get(ctx, f.Key, opts...)
	return storedValue(r), err
}

// writeReport replaces the previous report if it differs. The comparison keeps a delayed write from
// overwriting a later one.
func (f *follower) writeReport(ctx context.Context, report configrecord.Report, previous sdk.KV) error {
	report.Host, report.Program = f.Host, f.Program
	data, lease := report.Encode(), f.lease.Load()
	if bytes.Equal(data, previous.Value) && lease == previous.Lease {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if lease == 0 {
		granted, err := f.Client.Grant(ctx, leaseTTL)
		if err != nil {
			return err
		}
		lease = granted.ID
		f.lease.Store(lease)
	}

	r, err := f.Client.Txn(ctx, sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpMod(f.record, "=", previous.ModRevision)},
		Then: []sdk.Op{sdk.OpPut(f.record, data, sdk.WithLease(lease))},
	})
	f.dropExpired(lease, err)
	if err == nil && !r.Succeeded {
		chanutil.Signal(f.wake)
	}
	return err
}

// renew keeps the lease alive. An sdk.Session would give it up during an outage that the lease
// survives, and so fail the rollout.
func (f *follower) renew(ctx context.Context) {
	for range retry.Ticks(ctx, leaseTTL/4) {
		if lease := f.lease.Load(); lease != 0 {
			attempt, cancel := context.WithTimeout(ctx, leaseTTL/4)
			_, err := f.Client.KeepAliveOnce(attempt, lease)
			cancel()
			f.dropExpired(lease, err)
		}
	}
}

// dropExpired makes the reader join again if err shows that the lease has expired.
func (f *follower) dropExpired(lease int64, err error) {
	if errors.Is(err, sdk.ErrLeaseNotFound) && f.lease.CompareAndSwap(lease, 0) {
		chanutil.Signal(f.wake)
	}
}

// leave removes the report.
func (f *follower) leave(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), ctxutil.Grace)
	defer cancel()

	if lease := f.lease.Swap(0); lease != 0 {
		_ = f.Client.Revoke(ctx, lease) // otherwise it expires
	}
}

// watch wakes the reader whenever key may have changed, which includes the start and the end of
// each watch.
func (f *follower) watch(ctx context.Context, key string, opts ...sdk.Option) {
	opts = append(opts, sdk.WithCreatedNotify(), sdk.WithRequireLeader())
	backoff := retry.Jittered(firstBackoff, maxBackoff)
	for active := true; active; active = backoff.Wait(ctx) {
		for _, err := range f.Client.Watch(ctx, key, opts...) {
			if err == nil {
				backoff.Reset()
			}
			chanutil.Signal(f.wake)
		}
	}
}
