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

// taker is "queue take".
type taker struct {
	ttl         int
	forever     bool
	noWait      bool
	retryAfter  time.Duration
	maxAttempts int

	name    string
	command []string
	taken   bool // an item was claimed
}

func queueTakeCommand(g *globals) *cobra.Command {
	var t taker
	cmd := &cobra.Command{
		Use:   "take NAME [COMMAND [ARG...]]",
		Short: "Take an item and print it, or have a command do it",
		Long: `Wait for an item and run COMMAND with it as input. If that ends well the item is done; otherwise it is given back, for the next
who takes one, and the exit code is COMMAND's. Without COMMAND the item is printed and done.

COMMAND finds in its environment MUSTER_ITEM, the value; MUSTER_ITEM_ID; MUSTER_ITEM_ATTEMPT, which counts from 1; and
MUSTER_ITEM_TOKEN, which is greater for each who gets the same item: pass it to whatever must not be changed by an earlier one. If
the lease can't be kept alive, COMMAND gets SIGTERM and then SIGKILL, before anybody else can get the item.

With --forever this is a worker: it takes one item after another until Ctrl-C or SIGTERM, and failures of COMMAND don't end
it. Start as many as you like. An item that was given back --max-attempts times is a dead letter: see 'queue dead'.`,
		Example: `  muster ctl queue take mail
  muster ctl queue take mail --forever -- ./send-mail
  muster ctl queue take images --retry-after 1m -- sh -c 'convert - "out/$MUSTER_ITEM_ID.png"'`,
		RunE: g.printing(itemLine{}, func(ctx context.Context, v *invocation, p Printer, args []string) error {
			if len(args) == 0 {
				return badArgs("queue take needs a queue's name, and takes a command to run")
			}
			if t.forever && t.noWait {
				return badArgs("queue take: --forever waits, --no-wait doesn't; give one of them")
			}
			t.name, t.command = args[0], args[1:]
			ctx, stop := v.interruptible(ctx)
			defer stop()
			return t.run(ctx, v, p)
		}),
	}
	f := cmd.Flags()
	f.BoolVar(&t.forever, "forever", false, "take one item after another")
	f.BoolVar(&t.noWait, "no-wait", false, "fail if there is no item")
	f.DurationVar(&t.retryAfter, "retry-after", 0, "when an item that was given back can be taken again")
	f.IntVar(&t.maxAttempts, "max-attempts", queue.DefaultMaxAttempts, "how often an item is tried before it is a dead letter; 0: without end")
	f.IntVar(&t.ttl, "ttl", 10, "seconds until another gets the item if this program dies")
	return cmd
}

// run takes items on one session after another, until it has taken one or, as a worker, is told
// to stop. It waits through an outage unless --no-wait is given.
func (t *taker) run(ctx context.Context, v *invocation, p Printer) error {
	for warned := false; ; warned = true {
		err := v.withSession(ctx, t.ttl, func(s *sdk.Session) error {
			warned = false
			return t.work(ctx, v, p, s)
		})
		if t.forever && ctx.Err() != nil {
			return nil // told to stop
		}
		switch lost := errors.Is(err, sdk.ErrSessionLost); {
		case t.noWait, t.taken && !t.forever, !lost && !sdk.IsTransient(err):
			return err
		case ctx.Err() != nil:
			return waitError(ctx, err)
		case lost:
			fmt.Fprintf(v.err, "Warning: %s; going on with a new session\n", message(err))
		case !warned:
			v.warnWaiting(err)
		}
		retry.Sleep(ctx, time.Second)
	}
}

func (t *taker) work(ctx context.Context, v *invocation, p Printer, s *sdk.Session) error {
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
		if err = t.do(ctx, v, p, s, item); err != nil && (!t.forever || s.Err() != nil) {
			return err
		}
		if !t.forever || ctx.Err() != nil {
			return nil
		}
	}
}

func (t *taker) claim(ctx context.Context, c *queue.Consumer) (*queue.Item, error) {
	if !t.noWait {
		item, err := c.Claim(ctx)
		if err != nil {
			return nil, waitError(ctx, err)
		}
		return item, nil
	}
	some, err := c.TryClaim(ctx, 1)
	if err == nil && len(some) == 0 {
		err = &failure{code: exitError, text: "no item to take", hint: "'queue stats' tells of those in work, delayed and dead; without --no-wait this waits for one"}
	}
	if err != nil {
		return nil, err
	}
	return some[0], nil
}

// do has an item done. Its fate is settled also after an interrupt.
func (t *taker) do(ctx context.Context, v *invocation, p Printer, s *sdk.Session, item *queue.Item) error {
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
		err = v.runHeld(ctx, s, cmd)
	}
	settling, cancel := context.WithTimeout(context.WithoutCancel(ctx), v.g.commandTimeout)
	defer cancel()
	if err == nil {
		return item.Ack(settling)
	}
	if s.Err() != nil {
		return err // it is given back already
	}
	if back := item.Nack(settling, t.retryAfter, message(err)); back != nil {
		return back
	}
	if t.forever {
		fmt.Fprintf(v.err, "Warning: %s: attempt %d failed (%s); the item is given back\n", item.ID, item.Attempt, message(err))
	}
	return err
}

// fitsEnvironment tells whether a value can be a variable: Linux takes 128 KiB, and no zero bytes anywhere.
func fitsEnvironment(value []byte) bool { return len(value) < 100<<10 && bytes.IndexByte(value, 0) < 0 }
