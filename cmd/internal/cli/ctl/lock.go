package ctl

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/internal/base/option"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/await"
	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
)

// cronTTL is the default TTL with --min-hold, in seconds. No other host repeats such a job, so it must
// survive the 15 s that an agent may take to restart. A job survives a little over a third of its TTL.
const cronTTL = 55

func lockCommand(g *globals) *cobra.Command {
	var ttl int
	var noWait bool
	var minHold time.Duration
	var limit waitLimit
	cmd := &cobra.Command{
		Use:   "lock NAME [COMMAND [ARG...]]",
		Short: "Hold a lock, or run a command under it",
		Long: `Acquire a lock. Waiters are served in order of arrival. Print the lock's key and hold the lock until
Ctrl-C, or run COMMAND, hold the lock until it exits, and exit with its exit code. A waiter that
dies is removed from the wait queue after about 5 s, or after its TTL if it had only just begun to
wait.

The exit code is 75 if the lock is taken with --no-wait, or is still taken after --timeout. It is 1
if the cluster is then unreachable. To run a cron job once although the hosts' clocks differ, use
--min-hold: more than that difference, and well under the job's period. 'muster ctl explain lock'
shows the exit codes of past runs.

COMMAND gets three environment variables. ETCD_LOCK_KEY is the lock's key. ETCD_LOCK_REV is a
fencing token that increases with each holder: pass it to the protected resource, so that the
resource can reject earlier holders. MUSTER_LOCK_TOKEN is the same token with its epoch.

If the lease cannot be renewed, COMMAND and its descendants get SIGTERM and then SIGKILL before
another client can acquire the lock. They get the same signals if the lock's key is deleted, and
SIGKILL if this process is killed. SIGINT and SIGTERM are passed on to them, and a second signal
kills them. SIGHUP, SIGQUIT, SIGUSR1 and SIGUSR2 are forwarded. A waiter exits on SIGQUIT, and on
SIGHUP unless under nohup. Processes that COMMAND leaves behind when it exits by itself keep
running.

COMMAND inherits standard input. If it has flags, put '--' before it.`,
		Example: `  muster ctl lock nightly
  muster ctl lock nightly -- backup.sh --full
  muster ctl lock deploy --timeout 10m -- deploy.sh
  muster ctl lock nightly --min-hold 1m -- send-report
  muster ctl lock nightly --ttl 30 -- sh -c 'backup --fence $ETCD_LOCK_REV'`,
		RunE: g.runPrinting(getResult{}, func(ctx context.Context, v *invocation, args []string) error {
			if len(args) == 0 {
				return badArgs("lock takes a lock name argument and an optional command to execute")
			}
			if v.cmd.Flags().Changed("min-hold") && minHold < time.Second {
				return badArgs("lock: --min-hold must be at least 1s")
			}
			if minHold > 0 && !v.cmd.Flags().Changed("ttl") {
				ttl = cronTTL
			}
			h := &holder{invocation: v, argv: args[1:], noWait: noWait || minHold > 0, limit: limit, name: args[0]}
			if h.noWait && limit.timeout != 0 {
				return badArgs("lock: --timeout cannot be combined with --no-wait or --min-hold, which do not wait")
			}
			opts := []lock.Option{lock.WithSessionKey(), lock.WithTTL(time.Duration(ttl) * time.Second)}
			if h.noWait {
				opts = append(opts, lock.WithNoWait())
			}
			err := h.run(ctx, func(ctx context.Context, client *sdk.Client, hooks hold.Hooks) error {
				opts = append(opts, option.Internal[lock.Option](hooks))
				return lock.Do(ctx, client, args[0], func(_ context.Context, l *lock.Lock) error {
					if len(h.argv) == 0 && v.results.terminal {
						v.announceLock(args[0])
					}
					if minHold > 0 {
						return h.useForAtLeast(ctx, l, minHold)
					}
					return h.use(ctx, l)
				}, opts...)
			})
			return v.skipIfLocked(args[0], err)
		}),
	}
	f := cmd.Flags()
	f.IntVar(&ttl, "ttl", 10,
		fmt.Sprintf("seconds until the lock is free again if this process dies; %d with --min-hold", cronTTL))
	limit.register(f, "for the lock")
	f.BoolVar(&noWait, "no-wait", false, "exit with code 75 if the lock is taken, and fail if the cluster is unreachable")
	f.DurationVar(&minHold, "min-hold", 0, "keep the lock taken for this long after acquiring it, even if COMMAND ends sooner; implies --no-wait")
	return cmd
}

// announceLock says why the command does not return. "lock list" looks like a listing that hangs.
func (v *invocation) announceLock(name string) {
	if name == "list" || name == "ls" {
		v.notef("To list the locks, run 'muster ctl explain lock'.\n")
	}
	v.notef("Holding the lock %q until Ctrl-C.\n", name)
}

// skipIfLocked gives a lock that has another holder its own exit code.
func (v *invocation) skipIfLocked(name string, err error) error {
	blocked, _ := errors.AsType[*await.Blocked](err)
	switch {
	case !errors.Is(err, lock.ErrLocked), errors.Is(err, await.ErrUnrelated):
		return err
	case blocked != nil && await.IsForeign(strings.TrimSuffix(name, "/")+"/", blocked.Key):
		text := fmt.Sprintf("the lock %q is blocked by the key %q, which belongs to another name", name, blocked.Key)
		return &failure{code: exitError, text: text, hint: "nothing was run; " + adviceNames}
	case !terminal.Is(v.err):
		return reported{err, exitLocked} // cron would mail a message from every other host
	}
	return &failure{code: exitLocked, text: message(err), hint: "nothing was run; 'muster ctl explain lock NAME' shows the holder"}
}

// useForAtLeast is like use, but first queues a key that expires after d. That key takes the lock
// over if l is released sooner.
func (h *holder) useForAtLeast(ctx context.Context, l *lock.Lock, d time.Duration) error {
	timer, err := sdk.NewSession(ctx, h.client, sdk.WithTTL(d))
	if err != nil {
		return err
	}
	timer.Orphan()
	prefix, _ := path.Split(l.Key())
	for {
		_, err = h.client.Put(ctx, fmt.Sprintf("%s%x%s", prefix, timer.Lease(), keyspace.TimerNonce), nil, sdk.WithLease(timer.Lease()))
		if !sdk.IsTransient(err) || l.Context().Err() != nil || !retry.Sleep(ctx, time.Second/4) {
			break
		}
	}
	if err == nil {
		marking, stop := context.WithCancel(context.WithoutCancel(ctx)) // the job may ignore a signal
		var marker sync.WaitGroup
		marker.Go(func() { h.markOverrun(marking, l, d) })
		err = h.use(ctx, l)
		stop()
		marker.Wait()
	}
	if !h.used || errors.Is(err, errNotStarted) {
		// Let a later host run the job. If this fails, the lease expires.
		_ = h.client.Revoke(context.WithoutCancel(ctx), timer.Lease())
	}
	return err
}

// markOverrun waits for d, and then marks the holder of l for the members' metrics. The runs that a
// hung job keeps out do not wait, so without the marker it would look like a daemon. The job must
// not depend on the marker, so markOverrun retries silently until ctx ends.
func (h *holder) markOverrun(ctx context.Context, l *lock.Lock, d time.Duration) {
	if !retry.Sleep(ctx, d) {
		return
	}

	put := sdk.OpPut(l.Key()+keyspace.OverrunNonce, nil, sdk.WithLease(keyspace.WaiterLease(l.Key())))
	for backoff := retry.Jittered(time.Second, time.Minute); ; {
		_, err := h.client.Txn(ctx, sdk.Txn{If: l.Guard(), Then: []sdk.Op{put}})
		if err == nil || !backoff.Wait(ctx) {
			return
		}
	}
}
