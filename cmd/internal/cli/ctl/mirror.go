package ctl

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/internal/client/paging"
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
	warned       sync.Once // of leased keys
}

const (
	mirrorPage           = 1000 // keys per read
	mirrorReportInterval = 30 * time.Second
)

func makeMirrorCommand(g *globals) *cobra.Command {
	m := &mirror{}
	to := *g
	cmd := &cobra.Command{
		Use:   "make-mirror [options] <destination>",
		Short: "Copy keys to another cluster and keep them up to date",
		Long: `Copy keys to another cluster and replicate their changes until interrupted. Each revision is applied
as one transaction, up to --max-txn-ops. Leases are not copied: a key is deleted at the destination
when it is deleted at the source. Once the mirror stops, leased keys never expire there, so the command
warns of the first one. Keys that exist only at the destination are kept. etcd's v2 keys are not copied.

Keys that would do harm at the destination are not copied: those of queue consumers and delays,
which would hold items forever, and the markers of lock waiters. Nor are the source's records of its
hosts, links, backups and data centre, unless --prefix is inside /muster/. All other keys replace
those of the destination, so give a --prefix if that is in use. To share services, use 'muster link'.
The offers and reports of 'config publish' are never copied.

The number of changes applied is printed every 30 seconds. To resume after an interruption, set
--rev to the revision after the last one copied.`,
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
			reporting := time.NewTicker(mirrorReportInterval)
			defer reporting.Stop()
			done := make(chan error, 1)
			go func() { done <- m.run(ctx) }()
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
	to.debug, to.commandTimeout, to.dialTimeout = v.g.debug, v.g.commandTimeout, v.g.dialTimeout
	to.keepAliveTime, to.keepAliveTimeout, to.maxReceiveBytes = v.g.keepAliveTime, v.g.keepAliveTimeout, v.g.maxReceiveBytes
	return &invocation{cmd: v.cmd, g: to, in: v.in, out: v.out, err: v.err}
}

func (m *mirror) run(ctx context.Context) error {
	from := m.rev
	if from <= 0 {
		base, err := m.copyAll(ctx)
		if err != nil {
			return err
		}
		from = base + 1
	}
	for batch, err := range m.source.Watch(ctx, m.prefix, sdk.WithPrefix(), sdk.WithRev(from)) {
		if err != nil {
			return interruption(ctx, err)
		}
		// Copy each revision separately, because a transaction cannot write a key twice.
		var ops []sdk.Op
		var rev int64
		for _, ev := range batch.Events {
			if ev.KV.ModRevision != rev {
				if err := m.write(ctx, ops); err != nil {
					return err
				}
				ops, rev = nil, ev.KV.ModRevision
			}
			if m.skips(ev.KV.Key) {
				continue
			}
			if ev.Type == sdk.Delete {
				ops = append(ops, sdk.OpDelete(m.destKey(ev.KV.Key)))
			} else {
				ops = append(ops, m.putOp(ev.KV))
			}
		}
		if err := m.write(ctx, ops); err != nil {
			return err
		}
	}
	return nil
}

// copyAll copies all keys at one revision and returns that revision.
func (m *mirror) copyAll(ctx context.Context) (rev int64, err error) {
	timeout := cmp.Or(m.timeout, -1) // a --command-timeout of 0 expires at once
	keys := paging.Range{Start: m.prefix, End: sdk.PrefixEnd(m.prefix), Limit: mirrorPage, Rev: &rev, Timeout: timeout}
	err = keys.Pages(ctx, m.source, func(kvs []sdk.KV) error {
		var ops []sdk.Op
		for _, kv := range kvs {
			if !m.skips(kv.Key) {
				ops = append(ops, m.putOp(kv))
			}
		}
		return m.write(ctx, ops)
	})
	return rev, interruption(ctx, err)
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

// putOp returns the operation that copies kv, and warns of the first key that loses its lease.
func (m *mirror) putOp(kv sdk.KV) sdk.Op {
	if kv.Lease != 0 {
		m.warned.Do(func() {
			fmt.Fprintf(m.notes, "Warning: leased keys, such as %s, are copied without their leases.\n"+
				"  Let the leases end before you stop the mirror, or the copies will never expire.\n",
				keysync.Display(kv.Key))
		})
	}
	return sdk.OpPut(m.destKey(kv.Key), kv.Value)
}

// destKey returns the name of key at the destination.
func (m *mirror) destKey(key string) string { return m.destPrefix + key[len(m.prefix):] }

// write applies ops to the destination in transactions of at most maxOps operations.
func (m *mirror) write(ctx context.Context, ops []sdk.Op) error {
	ctx = metadata.NewOutgoingContext(ctx, metadata.MD{}) // --auth-jwt-token is for the source only
	for len(ops) > 0 {
		n := min(len(ops), max(int(m.maxOps), 1))
		writing, cancel := context.WithTimeout(ctx, m.timeout)
		_, err := m.dest.Txn(writing, sdk.Txn{Then: ops[:n]})
		cancel()
		if err != nil {
			return interruption(ctx, err)
		}
		m.copied.Add(int64(n))
		ops = ops[n:]
	}
	return nil
}
