package ctl

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

// A queueWorker implements "queue take".
type queueWorker struct {
	ttl         int
	forever     bool
	noWait      bool
	retryAfter  time.Duration
	maxAttempts int

	name    string
	command []string
	taken   bool // set once an item has been claimed
}

func queueTakeCommand(g *globals) *cobra.Command {
	var t queueWorker
	cmd := &cobra.Command{
		Use:   "take NAME [COMMAND [ARG...]]",
		Short: "Take an item from a queue, and print it or pass it to a command",
		Long: `Wait for an item and run COMMAND with the item on standard input. If COMMAND succeeds, the item is
completed. Otherwise the item is returned to the queue, and the exit code is that of COMMAND.
Without COMMAND, the item is printed and completed.

COMMAND gets the environment variables MUSTER_ITEM (the value), MUSTER_ITEM_ID, MUSTER_ITEM_ATTEMPT
(starting at 1) and MUSTER_ITEM_TOKEN. The token increases with each delivery of the item: pass it
to any resource that must reject earlier workers. If the lease cannot be renewed, COMMAND gets
SIGTERM and then SIGKILL before another worker can take the item.

With --forever, items are taken until Ctrl-C or SIGTERM, even if COMMAND fails. Any number of
workers can run at once. An item that fails --max-attempts times becomes a dead letter; see 'queue
dead'.`,
		Example: `  muster ctl queue take mail
  muster ctl queue take mail --forever -- ./send-mail
  muster ctl queue take images --retry-after 1m -- sh -c 'convert - "out/$MUSTER_ITEM_ID.png"'`,
		RunE: g.runWithPrinter(itemLine{}, func(ctx context.Context, v *invocation, p Printer, args []string) error {
			if len(args) == 0 {
				return badArgs("queue take needs a queue name, optionally followed by a command")
			}
			if t.forever && t.noWait {
				return badArgs("queue take: --forever and --no-wait cannot be used together")
			}
			t.name, t.command = args[0], args[1:]
			ctx, stop := v.interruptible(ctx)
			defer stop()
			return t.run(ctx, v, p)
		}),
	}
	f := cmd.Flags()
	f.BoolVar(&t.forever, "forever", false, "keep taking items until interrupted")
	f.BoolVar(&t.noWait, "no-wait", false, "fail instead of waiting if no item is ready")
	f.DurationVar(&t.retryAfter, "retry-after", 0, "delay before a failed item can be taken again")
	f.IntVar(&t.maxAttempts, "max-attempts", queue.DefaultMaxAttempts, "attempts before an item becomes a dead letter (0: unlimited)")
	f.IntVar(&t.ttl, "ttl", 10, "seconds until the item is requeued if this process dies")
	return cmd
}

// run takes one item or, with --forever, takes items until interrupted. If its session is lost, it
// creates a new one. During an outage it keeps waiting, unless --no-wait is set.
func (t *queueWorker) run(ctx context.Context, v *invocation, p Printer) error {
	for warned := false; ; warned = true {
		err := v.withSession(ctx, t.ttl, func(s *sdk.Session) error {
			warned = false
			return t.work(ctx, v, p, s)
		})
		if t.forever && ctx.Err() != nil {
			return nil // interrupted
		}
		switch lost := errors.Is(err, sdk.ErrSessionLost) || errors.Is(err, queue.ErrRemoved); {
		case t.noWait, t.taken && !t.forever, !lost && !sdk.IsTransient(err):
			return err
		case ctx.Err() != nil:
			return waitError(ctx, err)
		case lost:
			fmt.Fprintf(v.err, "Warning: %s; continuing with a new session\n", message(err))
		case !warned:
			v.warnWaiting(err)
		}
		retry.Sleep(ctx, time.Second)
	}
}

func (t *queueWorker) work(ctx context.Context, v *invocation, p Printer, s *sdk.Session) error {
	c, err := queue.New(s.Client(), t.name, queue.WithMaxAttempts(t.maxAttempts)).Join(ctx, s)
	if err != nil {
		return err
	}
	defer c.Close()
	for {
		item, err := t.claim(ctx, c)
		if err != nil {
			return err
		}
		t.taken = true
		if err = t.process(ctx, v, p, s, item); err != nil && (!t.forever || s.Err() != nil) {
			return err
		}
		if !t.forever || ctx.Err() != nil {
			return nil
		}
	}
}

func (t *queueWorker) claim(ctx context.Context, c *queue.Consumer) (*queue.Item, error) {
	if !t.noWait {
		item, err := c.Claim(ctx)
		if err != nil {
			return nil, waitError(ctx, err)
		}
		return item, nil
	}
	some, err := c.TryClaim(ctx, 1)
	if err == nil && len(some) == 0 {
		err = &failure{code: exitError, text: "no item to take from the queue", hint: "'queue stats' counts the claimed, delayed and dead items; omit --no-wait to wait for an item"}
	}
	if err != nil {
		return nil, err
	}
	return some[0], nil
}

// process prints item or runs the command on it. It then acknowledges or releases the item, even
// after an interrupt.
func (t *queueWorker) process(ctx context.Context, v *invocation, p Printer, s *sdk.Session, item *queue.Item) error {
	var err error
	if len(t.command) == 0 {
		err = p.Print(itemLine{ID: item.ID, Value: item.Value, Attempts: item.Attempt, Put: item.Put})
	} else {
		cmd := exec.Command(t.command[0], t.command[1:]...)
		cmd.Env = environment(map[string]string{
			"MUSTER_ITEM_ID": item.ID, "MUSTER_ITEM_ATTEMPT": strconv.Itoa(item.Attempt), "MUSTER_ITEM_TOKEN": item.Token().String(), "MUSTER_ITEM": "",
		})
		if fitsEnvironment(item.Value) {
			cmd.Env = append(cmd.Env, "MUSTER_ITEM="+string(item.Value))
		}
		cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(item.Value), v.out, v.err
		err = v.runInSession(ctx, s, cmd)
	}
	settling, cancel := context.WithTimeout(context.WithoutCancel(ctx), v.g.commandTimeout)
	defer cancel()
	if err == nil {
		return item.Ack(settling)
	}
	if s.Err() != nil {
		return err // the item was already released when the session ended
	}
	if back := item.Nack(settling, t.retryAfter, message(err)); back != nil {
		return back
	}
	if t.forever {
		fmt.Fprintf(v.err, "Warning: item %s: attempt %d failed (%s); the item was returned to the queue\n", item.ID, item.Attempt, message(err))
	}
	return err
}

// fitsEnvironment reports whether value can be passed in an environment variable. Linux allows 128
// KiB, and no system allows NUL bytes.
func fitsEnvironment(value []byte) bool { return len(value) < 100<<10 && bytes.IndexByte(value, 0) < 0 }
