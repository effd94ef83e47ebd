package ctl

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/support/pipeout"
	"github.com/musterhq/muster/internal/base/option"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

// A queueWorker implements "queue take".
type queueWorker struct {
	*invocation

	ttl         int
	forever     bool
	noWait      bool
	retryAfter  time.Duration
	maxAttempts int
	permanent   []int // the exit codes that fail an item permanently
	stopping    signalPolicy

	name    string
	command []string
	pipe    *pipePrinter // nil unless items are printed to a pipe
}

func queueTakeCommand(g *globals) *cobra.Command {
	var t queueWorker
	cmd := &cobra.Command{
		Use:   "take NAME [COMMAND [ARG...]]",
		Short: "Take an item from a queue, and print it or pass it to a command",
		Long: `Wait for an item and run COMMAND with the item on standard input. If COMMAND succeeds, the item is
completed. Otherwise the item is returned to the queue, and the exit code is that of COMMAND.

Without COMMAND, the item is completed when it is printed or, if the output is a pipe on Linux, when
the reader has taken it. An item that stays unread is returned without counting the attempt. Unless
with --forever, it is also completed if the reader keeps the pipe open but takes nothing for 2 s.
If the reader exits in the middle of an item, the attempt has failed.

COMMAND gets the environment variables MUSTER_ITEM (the value, if it is text under 100 KiB),
MUSTER_ITEM_ID, MUSTER_ITEM_ATTEMPT (starting at 1) and MUSTER_ITEM_TOKEN. The token increases with
each delivery of the item: pass it to any resource that must reject earlier workers.

On SIGINT or SIGTERM, a running COMMAND may finish for --grace-period, or until a second signal. It
then gets the same signals as under 'muster ctl lock'. After a signal, even one from systemd or a
terminal, the item is returned to the queue whatever the exit code; see --trust-exit-code. That
attempt is not counted, nor is one in which COMMAND cannot be started. SIGQUIT counts as SIGTERM.
SIGHUP, SIGUSR1 and SIGUSR2 are forwarded to a running COMMAND. Unless under nohup, SIGHUP also
stops the worker, once COMMAND has exited.

Docker kills a container 10 s after SIGTERM, so the default leaves COMMAND 2 s to clean up. Set
--grace-period to your supervisor's stop timeout minus the clean-up time, with a second to spare.

With --forever, items are taken until Ctrl-C or SIGTERM, even if COMMAND fails. Any number of
workers can run at once. An item that fails --max-attempts times, or once with a
--permanent-exit-code, becomes a dead letter; see 'queue dead'. An item whose worker dies a second
time returns a few seconds later, at random, so that it is separated from an item that crashes the
host or container. That range doubles with each further death in a row, up to 5 minutes.`,
		Example: `  muster ctl queue take mail
  muster ctl queue take mail --forever -- ./send-mail
  muster ctl queue take images --retry-after 1m \
    -- sh -c 'convert - "out/$MUSTER_ITEM_ID.png"'`,
		RunE: g.runPrinting(itemLine{}, func(ctx context.Context, v *invocation, args []string) error {
			if len(args) == 0 {
				return badArgs("queue take needs a queue name, optionally followed by a command")
			}
			if t.forever && t.noWait {
				return badArgs("queue take: --forever and --no-wait cannot be used together")
			}
			isInvalid := func(code int) bool { return code < 1 || code > 255 }
			if (len(t.permanent) > 0 && len(args) == 1) || slices.ContainsFunc(t.permanent, isInvalid) {
				return badArgs("queue take: --permanent-exit-code needs a command, and codes from 1 to 255")
			}
			t.invocation, t.name, t.command = v, args[0], args[1:]
			ctx, stop := t.stopping.catch(ctx, t.command)
			defer stop()
			client, err := v.open(ctx)
			if err != nil {
				return err
			}
			if len(t.command) == 0 {
				if t.pipe, err = v.openPipe(!t.forever); err != nil {
					return err
				}
				if t.pipe != nil {
					defer t.pipe.Close()
				}
			}
			limit := queue.WithMaxAttempts(t.maxAttempts)
			if t.noWait {
				once := option.Internal[queue.Option](hold.OneClaim{Search: new(hold.DueSearch)})
				return t.takeIfReady(ctx, queue.New(client, t.name, limit, once))
			}
			return t.work(ctx, queue.New(client, t.name, limit))
		}),
	}
	f := cmd.Flags()
	f.BoolVar(&t.forever, "forever", false, "keep taking items until interrupted")
	f.BoolVar(&t.noWait, "no-wait", false, "fail instead of waiting if no item is ready")
	f.DurationVar(&t.retryAfter, "retry-after", 0,
		"fixed delay before a failed item can be taken again (default: none at first, then 2s, doubling up to 5m)")
	t.stopping.register(f, "item")
	f.IntVar(&t.maxAttempts, "max-attempts", queue.DefaultMaxAttempts, "attempts before an item becomes a dead letter (0: unlimited)")
	f.IntSliceVar(&t.permanent, "permanent-exit-code", nil,
		"exit `codes` of COMMAND that make the item a dead letter at once, such as 65,66")
	f.IntVar(&t.ttl, "ttl", 10, "seconds until the item is requeued if this process dies")
	return cmd
}

// errHandled keeps queue.Work from acking an item. The worker does that itself, because its exit
// code depends on the outcome.
var errHandled = errors.New("the worker has dealt with the item")

// work waits for one item or, with --forever, takes items until ctx ends.
func (t *queueWorker) work(ctx context.Context, q *queue.Queue) error {
	t.warnIfUnreachable(ctx, t.client, strings.TrimSuffix(t.name, "/"))
	working, finish := context.WithCancel(ctx)
	defer finish()
	var ended bool // result is set
	var result error
	err := queue.Work(working, q, 1, func(handling context.Context, item *queue.Item) error {
		settled, err := t.process(ctx, item)
		switch {
		case settled && t.forever:
			return errHandled
		case !t.forever || ctx.Err() == nil:
			ended, result = true, err
		}
		// Work counts no attempt for a handler that fails after the grace period.
		finish()
		<-handling.Done()
		return errHandled
	}, queue.WithSessionTTL(time.Duration(t.ttl)*time.Second), queue.WithGracePeriod(0), queue.WithErrorHandler(func(err error) {
		switch full := errors.Is(err, sdk.ErrNoSpace); {
		case working.Err() != nil, errors.Is(err, errHandled):
		case full && !t.forever:
			ended, result = true, err
			finish()
		case full:
			fmt.Fprintf(t.err, "Warning: %s; %s\n", message(err), advice(err, t.g))
		default:
			fmt.Fprintf(t.err, "Warning: %s; continuing with a new session\n", message(err))
		}
	}))
	switch {
	case ended:
		return result
	case t.forever:
		return err
	}
	return waitError(ctx, cmp.Or(err, context.Cause(ctx)))
}

// takeIfReady processes one item, and fails if none is ready.
func (t *queueWorker) takeIfReady(ctx context.Context, q *queue.Queue) error {
	ttl := time.Duration(t.ttl) * time.Second
	return hold.Run(ctx, t.client, ttl, t.waitHooks(false), func(s *sdk.Session) (again bool, err error) {
		c, err := q.Join(ctx, s)
		if err != nil {
			return false, err
		}
		defer c.Close()
		items, err := c.TryClaim(ctx, 1)
		if len(items) > 0 {
			_, err = t.process(ctx, items[0])
		} else if err == nil {
			err = noItemError(ctx, q)
		}
		return false, err
	})
}

// noItemError explains why no item could be claimed.
func noItemError(ctx context.Context, q *queue.Queue) error {
	hint := "'queue stats' counts the claimed, delayed and dead items"
	if pause, _ := q.Paused(ctx); pause != nil { // an error costs only the better hint
		hint = "the queue is paused, as 'queue stats' shows"
	}
	return &failure{
		code: exitError, text: "no item to take from the queue", hint: hint + "; omit --no-wait to wait for an item",
	}
}

// process prints item or runs the command on it, and then acks or nacks it. If the worker was
// stopped or cannot go on, settled is false, and closing the consumer releases an item that it holds.
func (t *queueWorker) process(ctx context.Context, item *queue.Item) (settled bool, err error) {
	if len(t.command) == 0 {
		err := t.printItem(ctx, item)
		if errors.Is(err, pipeout.ErrPartlyRead) {
			return false, t.failPartlyRead(ctx, item, err)
		} else if err != nil {
			return false, err
		}
		return true, t.settle(ctx, item, nil)
	}
	job := t.job(t.command, "MUSTER_ITEM_ID="+item.ID, fmt.Sprint("MUSTER_ITEM_ATTEMPT=", item.Attempt), "MUSTER_ITEM_TOKEN="+item.Token().String())
	passItem(job, item.Value)
	stopped, err := t.supervise(ctx, item.Context(), job, t.stopping)
	if stopped {
		fmt.Fprintf(t.err, "Warning: item %s: the worker was stopped; the item was returned to the queue%s\n",
			item.ID, explainDoubt(err))
	}
	if stopped || errors.Is(err, errNotStarted) {
		return false, err
	}
	return true, t.settle(ctx, item, err)
}

// printItem prints item, and waits until a pipe's reader has taken it. It waits even if the claim is
// lost, or else each new session would add a copy to the pipe and cost the item an attempt.
func (t *queueWorker) printItem(ctx context.Context, item *queue.Item) error {
	line := itemLine{ID: item.ID, Value: item.Value, Attempts: item.Attempt, Put: item.Put}
	if t.pipe == nil {
		return t.print(line)
	}
	return t.pipe.print(ctx, line)
}

// failPartlyRead charges item an attempt, and returns the error of a broken pipe.
func (t *queueWorker) failPartlyRead(ctx context.Context, item *queue.Item, failed error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), t.g.commandTimeout)
	defer cancel()
	fate, err := t.nack(ctx, item, failed)
	if err != nil {
		return err
	}
	t.warnOfFailure(item, failed, fate)
	return signaled{syscall.SIGPIPE}
}

func (t *queueWorker) warnOfFailure(item *queue.Item, failed error, fate string) {
	fmt.Fprintf(t.err, "Warning: item %s: attempt %d failed (%s); %s\n", item.ID, item.Attempt, message(failed), fate)
}

// passItem gives cmd an item's value as its input and, if it fits, in a variable. Linux allows 128
// KiB there, and no system allows NUL bytes.
func passItem(cmd *exec.Cmd, value []byte) {
	const variable = "MUSTER_ITEM="
	cmd.Stdin = bytes.NewReader(value)
	// A nested command must not see the value of an enclosing one.
	cmd.Env = slices.DeleteFunc(cmd.Env, func(kv string) bool { return strings.HasPrefix(kv, variable) })
	if len(value) < 100<<10 && bytes.IndexByte(value, 0) < 0 {
		cmd.Env = append(cmd.Env, variable+string(value))
	}
}

// settle acks item if its work had no error, and nacks it otherwise.
func (t *queueWorker) settle(ctx context.Context, item *queue.Item, failed error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), t.g.commandTimeout)
	defer cancel()
	var fate string
	var err error
	if failed == nil {
		err = item.Ack(ctx)
	} else {
		fate, err = t.nack(ctx, item, failed)
	}
	switch {
	case !t.forever && fate != deadLetter:
	case failed != nil:
		t.warnOfFailure(item, failed, fate)
	case err != nil:
		fmt.Fprintf(t.err, "Warning: item %s is done, but may be delivered again (%s)\n", item.ID, message(err))
	}
	if err == nil || errors.Is(failed, sdk.ErrSessionLost) {
		return failed
	}
	return err
}

const deadLetter = "the item is now a dead letter; see 'queue dead'"

// nack reports a failed attempt, and returns a description of what becomes of the item.
func (t *queueWorker) nack(ctx context.Context, item *queue.Item, failed error) (fate string, err error) {
	f, ok := errors.AsType[*failure](failed)
	if ok && errors.Is(f, errJobFailed) && slices.Contains(t.permanent, f.code) {
		return deadLetter, item.Fail(ctx, message(failed))
	}

	fate, delay := "the item was returned to the queue", hold.RetryDelay(item.Attempt)
	if t.retryAfter != 0 || t.cmd.Flags().Changed("retry-after") {
		delay = t.retryAfter
	}
	last := t.maxAttempts > 0 && item.Attempt >= t.maxAttempts
	// Shells and wrappers exit with these codes if they cannot start a program. A typing error must
	// make no dead letters. The item may be to blame too, so it must not block the others.
	if ok && (f.code == 126 || f.code == 127) && (t.forever || last) {
		backoff := retry.Backoff{First: 10 * time.Second, Max: 5 * time.Minute}
		return fate, item.Postpone(ctx, max(delay, backoff.Delay(item.Attempt-1)), message(failed))
	}
	if last {
		fate = deadLetter
	}
	return fate, item.Nack(ctx, delay, message(failed))
}
