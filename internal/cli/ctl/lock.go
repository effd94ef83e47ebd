package ctl

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/internal/waitkey"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
)

// releaseTimeout limits the time for releasing a lock or leadership.
const releaseTimeout = 3 * time.Second

func lockCommand(g *globals) *cobra.Command {
	var ttl int
	cmd := &cobra.Command{
		Use:   "lock NAME [COMMAND [ARG...]]",
		Short: "Hold a lock, or run a command under it",
		Long: `Acquire a lock. Waiters are served in order of arrival. Print the lock's key and hold the lock until
Ctrl-C, or run COMMAND, hold the lock until it exits, and exit with its exit code.

COMMAND gets three environment variables. ETCD_LOCK_KEY is the lock's key. ETCD_LOCK_REV is a
fencing token that increases with each holder: pass it to the protected resource, so that the
resource can reject earlier holders. MUSTER_LOCK_TOKEN is the same token with its epoch.

If the lease cannot be renewed, COMMAND gets SIGTERM and then SIGKILL before another client can
acquire the lock. It gets the same signals if the lock's key is deleted. A waiter that dies is
removed from the wait queue after about 5 s.

COMMAND inherits standard input. If it has flags, put '--' before it.`,
		Example: `  muster ctl lock nightly
  muster ctl lock nightly -- backup.sh --full
  muster ctl lock nightly --ttl 30 -- sh -c 'backup --fence $ETCD_LOCK_REV'`,
		RunE: g.runWithPrinter(getResult{}, func(ctx context.Context, v *invocation, p Printer, args []string) error {
			if len(args) == 0 {
				return badArgs("lock takes a lock name argument and an optional command to execute")
			}
			ctx, stop := v.interruptible(ctx)
			defer stop()
			return v.withAcquired(ctx, ttl, func(s *sdk.Session) (held, error) {
				return lock.NewMutex(s, args[0], lock.WithSessionKey()).Lock(waitkey.WithPrivateSession(ctx))
			}, func(s *sdk.Session, h held) error { return v.hold(ctx, s, p, h, args[1:]) })
		}),
	}
	cmd.Flags().IntVar(&ttl, "ttl", 10, "seconds until the lock is free again if this process dies")
	return cmd
}

// withSession calls fn with a new session. Afterwards it revokes the session's lease, which
// immediately releases everything attached to the lease.
func (v *invocation) withSession(ctx context.Context, ttl int, fn func(*sdk.Session) error) (err error) {
	client, err := v.open(ctx)
	if err != nil {
		return err
	}
	s, err := sdk.NewSession(ctx, client, sdk.WithTTL(time.Duration(ttl)*time.Second))
	if err != nil {
		return err
	}
	defer func() {
		if s.Err() != nil {
			return // no need to close: a lost session revokes its lease in the background
		}
		// Do not wait beyond the session's deadline, when the lease expires anyway.
		closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), min(releaseTimeout, time.Until(s.Deadline())))
		defer cancel()
		if cerr := s.Close(closing); cerr != nil {
			fmt.Fprintf(v.err, "Warning: lease %016x was not revoked (%s); it expires within %v\n", s.Lease(), message(cerr), s.TTL())
		}
	}()
	return fn(s)
}

// withAcquired creates a session and calls the function "wait" to acquire a lock or similar
// resource. It then passes the session and the resource to the function "use". During an outage it
// prints a warning and keeps waiting, with a new session if necessary.
func (v *invocation) withAcquired(ctx context.Context, ttl int, wait func(*sdk.Session) (held, error), use func(*sdk.Session, held) error) error {
	for warned := false; ; {
		acquired := false
		err := v.withSession(ctx, ttl, func(s *sdk.Session) error {
			warned = false
			h, err := wait(s)
			if err != nil {
				return err
			}
			acquired = true
			return use(s, h)
		})
		if acquired {
			return err
		}
		if ctx.Err() != nil || !sdk.IsTransient(err) && !errors.Is(err, sdk.ErrSessionLost) {
			return waitError(ctx, err)
		}
		if !warned {
			v.warnWaiting(err)
			warned = true
		}
		retry.Sleep(ctx, time.Second/4)
	}
}

func (v *invocation) warnWaiting(err error) {
	next := "waiting for the cluster (check --endpoints if this lasts)"
	if errors.Is(err, sdk.ErrSessionLost) {
		next = "waiting again with a new lease"
	}
	fmt.Fprintf(v.err, "Warning: %s; %s\n", message(err), next)
}

// warnIfUnreachable prints a warning if the cluster cannot be reached. Commands that wait through
// outages call it so that a wrong endpoint does not go unnoticed.
func (v *invocation) warnIfUnreachable(ctx context.Context, client *sdk.Client, name string) {
	if _, err := client.Get(ctx, name+"/", sdk.WithCountOnly()); sdk.IsTransient(err) && ctx.Err() == nil {
		v.warnWaiting(err)
	}
}

// A held value is an acquired lock, permit, leadership or group membership.
type held interface {
	Context() context.Context
	Token() sdk.Token
	Key() string
}

// hold prints h's key and blocks until interrupted. If the command argument is not empty, hold runs
// that command instead.
func (v *invocation) hold(ctx context.Context, s *sdk.Session, p Printer, h held, command []string) error {
	if len(command) == 0 {
		if err := v.printKey(ctx, p, h.Key(), 0, v.cmd.Name()+" lost on init"); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-h.Context().Done():
			return holdEnded(h.Context(), s, "session expired") //nolint:contextcheck // only its cause is read
		}
	}
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Env = environment(map[string]string{
		"ETCD_LOCK_KEY": h.Key(), "ETCD_LOCK_REV": strconv.FormatInt(h.Token().Revision, 10), "MUSTER_LOCK_TOKEN": h.Token().String(),
	})
	cmd.Stdin, cmd.Stdout, cmd.Stderr = v.in, v.out, v.err
	return v.runWhile(ctx, s, h.Context(), cmd)
}

// waitError returns the error for a failed wait, with a hint if the wait was interrupted.
func waitError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return &failure{code: exitError, text: context.Canceled.Error(), hint: "interrupted while waiting; this client has left the wait queue", cause: err}
	}
	return err
}

// sessionLostError returns an error with the given text for a session that was lost.
func sessionLostError(s *sdk.Session, text string) error {
	cause := s.Err()
	if !errors.Is(cause, sdk.ErrSessionLost) {
		cause = sdk.ErrSessionLost // the session is about to expire
	}
	return &failure{code: exitError, text: text, cause: cause, started: true}
}

// holdEnded returns the error to report when the context of an acquired lock or similar resource
// has ended. The text argument is the message to use if the session was lost.
func holdEnded(held context.Context, s *sdk.Session, text string) error {
	if s.Err() != nil {
		return sessionLostError(s, text)
	}
	cause := context.Cause(held)
	return &failure{code: exitError, text: cause.Error(), hint: "another client may hold it now", cause: cause, started: true}
}

// printKey prints a key at revision rev, or its current value if rev is 0. If the key does not
// exist, printKey returns an error with the message missingText.
func (v *invocation) printKey(ctx context.Context, p Printer, key string, rev int64, missingText string) error {
	resp, err := invoke(ctx, v, pb.NewKVClient, pb.KVClient.Range, &pb.RangeRequest{Key: []byte(key), Revision: rev})
	if err != nil {
		return err
	}
	if len(resp.GetKvs()) == 0 {
		return &failure{code: exitError, text: missingText, hint: fmt.Sprintf("key %q was deleted by another client", key)}
	}
	return p.Print(getResult{RangeResponse: resp})
}
