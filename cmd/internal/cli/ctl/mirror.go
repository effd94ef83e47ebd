package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/internal/client/paging"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/sdk"
)

// mirror copies a prefix to another cluster and keeps the copy up to date.
type mirror struct {
	prefix, destPrefix string
	noDestPrefix       bool
	rev                int64
	maxOps             uint
	copied             atomic.Int64

	source, dest *sdk.Client
	timeout      time.Duration // time limit of each request
	notes        io.Writer
	noted        sync.Once
	leases       *leaseMirror // nil under the name etcdctl, whose mirror drops leases
	warned       sync.Once    // of dropped leases
}

const (
	mirrorPage           = 1000 // keys per read
	mirrorBacklog        = 64   // watch batches that are read ahead, so that their leases are granted together
	mirrorReportInterval = 30 * time.Second
)

func makeMirrorCommand(g *globals) *cobra.Command {
	m := &mirror{}
	to := *g
	cmd := &cobra.Command{
		Use:   "make-mirror [options] <destination>",
		Short: "Copy keys to another cluster and keep them up to date",
		Long: `Copy keys to another cluster and replicate their changes until interrupted. Each revision is applied
as one transaction, up to --max-txn-ops. Keys that exist only at the destination are kept. etcd's v2 keys
are not copied.

A key with a lease gets a lease with the same TTL and another ID, which the mirror renews while the
source's lives. Such keys expire one TTL after the mirror stops, or two TTLs into an outage of the
source, with which they return. Under the name etcdctl, the command drops leases, as etcd's does.

Keys that would do harm at the destination are not copied: those of queue consumers and delays,
which would hold items forever, and the markers of lock waiters. Nor are the source's records of its
hosts, links, backups and data centre, unless --prefix is inside /muster/. All other keys replace
those of the destination, so give a --prefix if that is in use. To share services, use 'muster link'.
The offers and reports of 'config publish' are never copied.

The number of changes applied is printed every 30 seconds. To resume after an interruption, set
--rev to the revision after the last one copied. Older keys with a lease are then copied again.`,
		Example: `  muster ctl make-mirror https://standby:2379 --dest-cacert standby-ca.pem
  muster ctl make-mirror standby:2379 --prefix app/ --dest-prefix copy/app/`,
		RunE: g.runWithArgs(1, "make-mirror takes one destination argument", func(ctx context.Context, v *invocation, args []string) error {
			if m.noDestPrefix && m.destPrefix != "" {
				return badArgs("`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one")
			}
			if m.destPrefix == "" && !m.noDestPrefix {
				m.destPrefix = m.prefix
			}
			var err error
			if m.source, err = v.open(ctx); err != nil {
				return err
			}
			dest := v.forDestination(&to, args[0])
			if m.dest, err = dest.open(ctx); err != nil {
				return err
			}
			defer m.dest.Close()
			ctx, stop := v.interruptible(ctx)
			defer stop()
			m.timeout, m.notes = g.commandTimeout, v.err
			if v.cmd.Root().Name() != "etcdctl" {
				m.leases = newLeaseMirror(m)
			}
			reporting := time.NewTicker(mirrorReportInterval)
			defer reporting.Stop()
			done := make(chan error, 1)
			go func() { done <- interruption(ctx, m.run(ctx)) }()
			for {
				select {
				case err := <-done:
					return err
				case <-reporting.C:
					fmt.Fprintln(v.out, m.copied.Load())
				}
			}
		}),
	}
	f := cmd.Flags()
	f.StringVar(&m.prefix, "prefix", "", "copy only the keys with this prefix")
	f.Int64Var(&m.rev, "rev", 0, "skip the initial copy and replicate changes starting at this revision")
	f.UintVar(&m.maxOps, "max-txn-ops", 128, "maximum number of changes in one transaction")
	f.StringVar(&m.destPrefix, "dest-prefix", "", "prefix that replaces --prefix at the destination")
	f.BoolVar(&m.noDestPrefix, "no-dest-prefix", false, "strip --prefix from the keys at the destination")
	f.StringVar(&to.cert, "dest-cert", "", "client certificate file for the destination")
	f.StringVar(&to.key, "dest-key", "", "client key file for the destination")
	f.StringVar(&to.cacert, "dest-cacert", "", "file of CA certificates for verifying the destination")
	f.BoolVar(&to.insecureTransport, "dest-insecure-transport", true, "use plaintext for a destination without http:// or https://")
	f.StringVar(&to.user, "dest-user", "", "log in to the destination as NAME[:PASSWORD]; prompts for the password if it is omitted")
	f.StringVar(&to.password, "dest-password", "", "password for --dest-user")
	return cmd
}

// forDestination returns an invocation for the destination cluster. It inherits the timeouts and
// limits, but not the credentials.
func (v *invocation) forDestination(to *globals, endpoint string) *invocation {
	to.endpoints, to.flags = []string{endpoint}, &pflag.FlagSet{}
	to.profileSought = true // the source's profile is not for the destination
	to.ownEndpoints = true
	to.debug, to.commandTimeout, to.dialTimeout = v.g.debug, v.g.commandTimeout, v.g.dialTimeout
	to.keepAliveTime, to.keepAliveTimeout, to.maxReceiveBytes = v.g.keepAliveTime, v.g.keepAliveTimeout, v.g.maxReceiveBytes
	return &invocation{cmd: v.cmd, g: to, in: v.in, out: v.out, err: v.err}
}

// run mirrors until ctx ends or a request fails.
func (m *mirror) run(ctx context.Context) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	var helpers sync.WaitGroup
	defer helpers.Wait()
	defer cancel()

	var tidy <-chan time.Time
	if m.leases != nil {
		helpers.Go(func() { m.leases.renew(ctx) })
		helpers.Go(func() { m.leases.checkSource(ctx) })
		ticker := time.NewTicker(sourceCheck)
		defer ticker.Stop()
		tidy = ticker.C
	}
	from, err := m.copyExisting(ctx)
	if err != nil {
		return err
	}

	batches := make(chan []sdk.Event, mirrorBacklog)
	var watchErr error // set before batches is closed
	helpers.Go(func() {
		defer close(batches)
		watchErr = m.watch(ctx, from, batches)
	})
	for err == nil {
		select {
		case <-tidy:
			err = m.leases.tidy(ctx)
		case events, open := <-batches:
			if !open {
				return watchErr
			}
			for range len(batches) {
				events = append(events, <-batches...)
			}
			err = m.copyChanges(ctx, events)
		}
	}
	return err
}

// watch sends the changes since the revision from to batches.
func (m *mirror) watch(ctx context.Context, from int64, batches chan<- []sdk.Event) error {
	for batch, err := range m.source.Watch(ctx, m.prefix, sdk.WithPrefix(), sdk.WithRev(from)) {
		if err != nil {
			return err
		}
		select {
		case batches <- batch.Events:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// copyExisting copies the keys at one revision, and returns the revision from which to watch. With
// --rev it copies only the older keys with a lease, which may have expired without a mirror.
func (m *mirror) copyExisting(ctx context.Context) (from int64, err error) {
	resumes := m.rev > 0
	if resumes && m.leases == nil {
		return m.rev, nil
	}

	var rev int64
	var waiters []sdk.Event
	timeout := cmp.Or(m.timeout, -1) // a --command-timeout of 0 expires at once
	keys := paging.Range{Start: m.prefix, End: sdk.PrefixEnd(m.prefix), Limit: mirrorPage, Rev: &rev, Timeout: timeout}
	err = keys.Pages(ctx, m.source, func(kvs []sdk.KV) error {
		var events []sdk.Event
		for _, kv := range kvs {
			switch ev := (sdk.Event{Type: sdk.Put, KV: kv}); {
			case resumes && (kv.Lease == 0 || kv.ModRevision >= m.rev):
			case m.leases != nil && kv.Lease != 0 && keyspace.WaiterLease(kv.Key) != 0:
				waiters = append(waiters, ev)
			default:
				events = append(events, ev)
			}
		}
		return m.copyTogether(ctx, events)
	})
	if err == nil {
		err = m.copyWaiters(ctx, waiters)
	}
	if resumes {
		return m.rev, err
	}
	return rev + 1, err
}

// copyWaiters copies the keys of locks and elections, whose create revisions decide who leads. Each
// round writes the oldest remaining key of every name.
func (m *mirror) copyWaiters(ctx context.Context, waiters []sdk.Event) error {
	slices.SortFunc(waiters, func(a, b sdk.Event) int { return cmp.Compare(a.KV.CreateRevision, b.KV.CreateRevision) })
	var rounds [][]sdk.Event
	counts := map[string]int{}
	for _, ev := range waiters {
		name := path.Dir(ev.KV.Key)
		if counts[name] == len(rounds) {
			rounds = append(rounds, nil)
		}
		rounds[counts[name]] = append(rounds[counts[name]], ev)
		counts[name]++
	}

	for _, round := range rounds {
		if err := m.copyTogether(ctx, round); err != nil {
			return err
		}
	}
	return nil
}

// copyTogether copies events for distinct keys.
func (m *mirror) copyTogether(ctx context.Context, events []sdk.Event) error {
	events, err := m.prepare(ctx, events)
	if err != nil {
		return err
	}
	return m.write(ctx, events)
}

// copyChanges copies each revision separately, because a transaction cannot write a key twice.
func (m *mirror) copyChanges(ctx context.Context, events []sdk.Event) error {
	events, err := m.prepare(ctx, events)
	for err == nil && len(events) > 0 {
		n := 1
		for n < len(events) && events[n].KV.ModRevision == events[0].KV.ModRevision {
			n++
		}
		err = m.write(ctx, events[:n])
		events = events[n:]
	}
	return err
}

// prepare returns the events that are not skipped, once the destination has their leases.
func (m *mirror) prepare(ctx context.Context, events []sdk.Event) ([]sdk.Event, error) {
	events = slices.DeleteFunc(events, func(ev sdk.Event) bool { return m.skips(ev.KV.Key) })
	if m.leases == nil {
		return events, nil
	}
	return events, m.leases.grantNew(ctx, events)
}

// skips reports whether key is left out, and says so for the first such key. One of Muster's own
// records is copied if the prefix asks for it, or if it gets a name that means nothing to Muster.
func (m *mirror) skips(key string) bool {
	asked := strings.HasPrefix(m.prefix, keysync.SystemPrefix)
	harmless := !keysync.IsLocal(key) ||
		(strings.HasPrefix(key, keysync.SystemPrefix) && (asked || m.destKey(key) != key))
	if harmless && !strings.HasPrefix(m.destKey(key), configrecord.Root) {
		return false
	}
	m.noted.Do(func() {
		fmt.Fprintf(m.notes, "Skipping keys that belong to the source cluster or its clients, such as %s; see --help.\n", keysync.Display(key))
	})
	return true
}

// op returns the operation that copies ev, and warns of the first key that loses its lease.
func (m *mirror) op(ev sdk.Event) sdk.Op {
	kv := ev.KV
	switch {
	case ev.Type == sdk.Delete:
		return sdk.OpDelete(m.destKey(kv.Key))
	case kv.Lease != 0 && m.leases != nil:
		return sdk.OpPut(m.destKey(kv.Key), kv.Value, sdk.WithLease(m.leases.bySource[kv.Lease].id))
	case kv.Lease != 0:
		m.warned.Do(func() {
			fmt.Fprintf(m.notes, "Warning: leased keys, such as %s, are copied without their leases.\n"+
				"  The copies never expire once the mirror stops. 'muster ctl make-mirror' copies leases.\n",
				keysync.Display(kv.Key))
		})
	}
	return sdk.OpPut(m.destKey(kv.Key), kv.Value)
}

// destKey returns the name of key at the destination.
func (m *mirror) destKey(key string) string { return m.destPrefix + key[len(m.prefix):] }

// txnOps returns the maximum number of operations in a transaction.
func (m *mirror) txnOps() int { return max(int(m.maxOps), 1) }

// write applies prepared events to the destination, in as few transactions as possible.
func (m *mirror) write(ctx context.Context, events []sdk.Event) error {
	for chunk := range slices.Chunk(events, m.txnOps()) {
		err := m.commit(ctx, chunk)
		if errors.Is(err, sdk.ErrLeaseNotFound) && m.leases != nil {
			var copies []*leaseCopy
			if copies, err = m.leases.grantAll(ctx, chunk); err == nil {
				m.leases.markLapsed(copies...) // their other keys are gone too
				err = m.commit(ctx, chunk)
			}
		}
		if err != nil {
			return err
		}

		if m.leases != nil {
			m.leases.record(chunk)
		}
		m.copied.Add(int64(len(chunk)))
	}
	return nil
}

// commit applies events to the destination in one transaction.
func (m *mirror) commit(ctx context.Context, events []sdk.Event) error {
	var txn sdk.Txn
	for _, ev := range events {
		txn.Then = append(txn.Then, m.op(ev))
	}
	ctx, cancel := m.destContext(ctx)
	defer cancel()
	_, err := m.dest.Txn(ctx, txn)
	return err
}

// destContext returns the context for one request to the destination.
func (m *mirror) destContext(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx = metadata.NewOutgoingContext(ctx, metadata.MD{}) // --auth-jwt-token is for the source only
	return context.WithTimeout(ctx, m.timeout)
}
