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

// closeTime is what giving up a lock or leadership may take.
const closeTime = 3 * time.Second

func lockCommand(g *globals) *cobra.Command {
	var ttl int
	cmd := &cobra.Command{
		Use:   "lock NAME [COMMAND [ARG...]]",
		Short: "Hold a lock, or run a command under it",
		Long: `Wait for a lock, first come first served; then print its key and hold it until Ctrl-C, or run COMMAND and hold it for
as long as that runs. The exit code is COMMAND's.

COMMAND finds in its environment ETCD_LOCK_KEY, the key of the lock; ETCD_LOCK_REV, which rises from holder to holder:
pass it to whatever the lock protects, so that it can refuse an earlier holder; and MUSTER_LOCK_TOKEN, the same with its
epoch. If the lease can't be kept alive, COMMAND gets SIGTERM and then SIGKILL, before anybody else can get the lock.
It gets the same signals if the lock's key is deleted. A waiter that dies leaves the line after about 5 s.

COMMAND gets this program's input. Its flags need '--' before it.`,
		Example: `  muster ctl lock nightly
  muster ctl lock nightly -- backup.sh --full
  muster ctl lock nightly --ttl 30 -- sh -c 'backup --fence $ETCD_LOCK_REV'`,
		RunE: g.printing(getResult{}, func(ctx context.Context, v *invocation, p Printer, args []string) error {
			if len(args) == 0 {
				return badArgs("lock takes a lock name argument and an optional command to execute")
			}
			ctx, stop := v.interruptible(ctx)
			defer stop()
			return v.withTurn(ctx, ttl, func(s *sdk.Session) (held, error) {
				return lock.NewMutex(s, args[0], lock.WithSessionKey()).Lock(waitkey.WithPrivateSession(ctx))
			}, func(s *sdk.Session, h held) error { return v.hold(ctx, s, p, h, args[1:]) })
		}),
	}
	cmd.Flags().IntVar(&ttl, "ttl", 10, "seconds until the lock is free again if this program dies")
	return cmd
}

// withSession gives fn a session, whose lease is revoked after it: that also gives up what is bound to it, at once.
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
			return // a lost session revokes its lease in the background
		}
		// Past the deadline there is nothing left to revoke.
		closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), min(closeTime, time.Until(s.Deadline())))
		defer cancel()
		if cerr := s.Close(closing); cerr != nil {
			fmt.Fprintf(v.err, "Warning: lease %016x is not revoked (%s); it ends by itself within %v\n", s.Lease(), message(cerr), s.TTL())
		}
	}()
	return fn(s)
}

// withTurn calls wait on a new session, and then use with the result. During an outage it prints a
// warning and keeps waiting, on another session if necessary.
func (v *invocation) withTurn(ctx context.Context, ttl int, wait func(*sdk.Session) (held, error), use func(*sdk.Session, held) error) error {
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
	fmt.Fprintf(v.err, "Warning: %s; waiting for the cluster (check --endpoints if this lasts)\n", message(err))
}

// warnIfUnreachable keeps a command that waits through outages from hiding a wrong endpoint.
func (v *invocation) warnIfUnreachable(ctx context.Context, client *sdk.Client, name string) {
	if _, err := client.Get(ctx, name+"/", sdk.WithCountOnly()); sdk.IsTransient(err) && ctx.Err() == nil {
		v.warnWaiting(err)
	}
}

// held is what a lock and its like have in common.
type held interface {
	Context() context.Context
	Token() sdk.Token
	Key() string
}

// hold prints the key of what was got and holds it until an interrupt, or runs a command meanwhile.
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

// waitError is the error of waiting for a turn, which an interrupt may have ended.
func waitError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return &failure{code: exitError, text: context.Canceled.Error(), hint: "interrupted while waiting; the place in the line is given up", cause: err}
	}
	return err
}

// lost is the error of what ended because its session did.
func lost(s *sdk.Session, text string) error {
	why := s.Err()
	if !errors.Is(why, sdk.ErrSessionLost) {
		why = sdk.ErrSessionLost // it is about to be
	}
	return &failure{code: exitError, text: text, cause: why, started: true}
}

// holdEnded returns the error for a hold whose context has ended. text describes a lost session.
func holdEnded(held context.Context, s *sdk.Session, text string) error {
	if s.Err() != nil {
		return lost(s, text)
	}
	cause := context.Cause(held)
	return &failure{code: exitError, text: cause.Error(), hint: "another client may hold it now", cause: cause, started: true}
}

// printKey reads and prints a key, as it was at a revision if that isn't 0. gone is the error if it isn't there.
func (v *invocation) printKey(ctx context.Context, p Printer, key string, rev int64, gone string) error {
	conn, err := v.conn(ctx)
	if err != nil {
		return err
	}
	resp, err := call(ctx, v, pb.NewKVClient(conn).Range, &pb.RangeRequest{Key: []byte(key), Revision: rev})
	if err != nil {
		return err
	}
	if len(resp.GetKvs()) == 0 {
		return &failure{code: exitError, text: gone, hint: fmt.Sprintf("key %q was deleted by somebody else", key)}
	}
	return p.Print(getResult{RangeResponse: resp})
}
