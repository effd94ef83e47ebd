package ctl

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"iter"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/recipes/queue"
)

func queueCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "queue",
		Short: "Manage work queues",
		Long: `Manage work queues. Each item is delivered to one worker at a time until it is completed. If a
worker dies, the item is delivered to another. An item that fails too often becomes a dead letter.`,
		Example: `  muster ctl queue put mail "to: alice" "to: bob"
  muster ctl queue take mail --forever -- ./send-mail
  muster ctl queue stats mail`,
	}
	cmd.AddCommand(queuePutCommand(g), queueTakeCommand(g), queueStatsCommand(g), queueReplayCommand(g),
		queueListCommand(g), queuePeekCommand(g), queueDeadCommand(g), queueCancelCommand(g), queueExpediteCommand(g),
		queuePauseCommand(g), queueResumeCommand(g))
	return cmd
}

// withQueue calls fn with the named queue and the context of openLimited.
func (v *invocation) withQueue(ctx context.Context, name string, fn func(context.Context, *queue.Queue) error, opts ...queue.Option) error {
	ctx, client, err := v.openLimited(ctx)
	if err != nil {
		return err
	}
	return fn(ctx, queue.New(client, name, opts...))
}

func queuePutCommand(g *globals) *cobra.Command {
	var m queue.Message
	var maxDepth int
	cmd := &cobra.Command{
		Use:   "put NAME [VALUE...]",
		Short: "Put items into a queue",
		Long: `Put one item for each VALUE, or one item read from standard input, and print the IDs. Up to 30 items
are put atomically. Empty input is an error; for an empty item, pass "" as VALUE. If the command
fails or is interrupted, it prints the IDs of the values that it has put so far.

Items are delivered by priority, and then in order. --delay is measured by the servers' clock: an
item is never early, and at most about two seconds late. Repeating the command with the same
--dedup-id within five minutes puts nothing, and prints the IDs of the earlier items.`,
		Example: `  muster ctl queue put mail "to: alice"
  muster ctl queue put images --priority 5 < photo.jpg
  muster ctl queue put reminders "order 1042" --delay 1h
  # Safe to retry for five minutes, for example after a timeout:
  muster ctl queue put invoices "order 1042" --dedup-id order-1042`,
		RunE: g.runPrinting(queuedResult{}, func(ctx context.Context, v *invocation, args []string) error {
			if len(args) == 0 {
				return badArgs("queue put needs a queue name, followed by values or with one value on standard input")
			}
			values, err := v.readValues(args[1:])
			if err != nil {
				return err
			}
			var ms []queue.Message
			for i, value := range values {
				one := m
				one.Value = value
				if i > 0 && m.DedupID != "" {
					one.DedupID = fmt.Sprintf("%s (value %d)", m.DedupID, i+1)
				}
				ms = append(ms, one)
			}
			return v.withQueue(ctx, args[0], func(ctx context.Context, q *queue.Queue) error {
				return v.finishWrite(ctx, func(ctx, stopping context.Context) error {
					return v.putMessages(ctx, stopping, q, ms)
				})
			}, queue.WithMaxDepth(maxDepth))
		}),
	}
	f := cmd.Flags()
	f.Int8Var(&m.Priority, "priority", 0, "priority from -128 to 127; higher priorities are delivered first")
	f.DurationVar(&m.Delay, "delay", 0, "delay before the items become available to workers")
	f.StringVar(&m.DedupID, "dedup-id", "", "deduplication ID; nothing is added if the same ID was used in the last five minutes")
	f.IntVar(&maxDepth, "max-depth", 0, "fail if the queue would hold more than this many items (0: unlimited)")
	return cmd
}

// putMessages puts batches until stopping ends, and prints the IDs even after an error. It prints
// only at the end, so that a slow or closed pipe cannot stop it halfway.
func (v *invocation) putMessages(ctx, stopping context.Context, q *queue.Queue, ms []queue.Message) (err error) {
	var ids []string
	for some, failed := range q.PutBatches(ctx, ms...) {
		if ids = append(ids, some...); len(ids) < len(ms) {
			err = cmp.Or(failed, stopping.Err())
		}
		if err != nil {
			break
		}
	}
	if len(ids) == 0 {
		return err
	}
	if err != nil {
		v.notef("Note: the command stopped after the first %d of %d values.\n", len(ids), len(ms))
	}
	return cmp.Or(err, v.print(queuedResult{ids}))
}

// readValues returns args or, if there are none, all of standard input as one value. Empty input
// is an error, because that is what a failed command before a pipe leaves.
func (v *invocation) readValues(args []string) ([][]byte, error) {
	if len(args) == 0 {
		all, err := io.ReadAll(v.in)
		if err != nil {
			return nil, wrapFailure(exitInput, "cannot read standard input: %s", err)
		}
		if len(all) == 0 {
			return nil, &failure{code: exitInput, text: `standard input is empty: to send an empty value, pass ""`}
		}
		return [][]byte{all}, nil
	}
	var out [][]byte
	for _, a := range args {
		out = append(out, []byte(a))
	}
	return out, nil
}

func queueListCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "list [PREFIX]",
		Short: "List the queues, with their items and workers",
		Long: `List the queues that you may read: name, number of ready, claimed, delayed and dead items, number of
workers, how long the oldest ready item has waited since it was due, and any pause. A running queue
without items or workers is not listed. -w fields and -w json also show up to 50 claimed items of
each queue, with their workers' leases.`,
		Example: `  muster ctl queue list
  muster ctl queue list mail -w fields`,
		RunE: g.runList("queue", "Add an item with 'muster ctl queue put NAME VALUE'.",
			func(all listPage) listForm { return queuesResult{all.Queues} }),
	}
}

func queuePeekCommand(g *globals) *cobra.Command {
	var all bool
	var limit int
	cmd := &cobra.Command{
		Use:   "peek NAME",
		Short: "Show the next items, or all, without removing them from the queue",
		Long: `Show the ready items in delivery order: ID, attempts so far, reason for the last failure, and value.

With --all, show the delayed, claimed and dead items too, each with its state and the time at which
its delay ends. The list then has no limit, unless you give one.`,
		Example: `  muster ctl queue peek mail
  muster ctl queue peek mail --all
  muster ctl queue peek mail --limit 1 -w json`,
		RunE: g.runPrinting(entriesResult{}, func(ctx context.Context, v *invocation, args []string) error {
			if !all {
				return v.listItems(ctx, args, limit, (*queue.Queue).Peek, false,
					"No ready items. Add one with 'muster ctl queue put NAME VALUE', or see the others with --all.")
			}
			if !v.cmd.Flags().Changed("limit") {
				limit = 0
			}
			items := func(q *queue.Queue, ctx context.Context) iter.Seq2[queue.Entry, error] { return q.Items(ctx, "") }
			return v.listItems(ctx, args, limit, items, true,
				"No items. Add one with 'muster ctl queue put NAME VALUE'.")
		}),
	}
	cmd.Flags().BoolVar(&all, "all", false, "show the items in every state: ready, delayed, claimed and dead")
	addItemLimit(cmd, &limit)
	return cmd
}

func queueDeadCommand(g *globals) *cobra.Command {
	var limit int
	cmd := &cobra.Command{
		Use:   "dead NAME",
		Short: "Show the dead letters (items that ran out of attempts)",
		Long: `Show the items that ran out of attempts or failed permanently: ID, attempts, reason for the last
failure, and value. 'queue replay' requeues or deletes them.`,
		Example: `  muster ctl queue dead mail
  muster ctl queue dead mail --limit 1 -w json`,
		RunE: g.runPrinting(entriesResult{}, func(ctx context.Context, v *invocation, args []string) error {
			return v.listItems(ctx, args, limit, (*queue.Queue).Dead, false,
				"No dead letters. They are items that fail too often in 'muster ctl queue take'.")
		}),
	}
	addItemLimit(cmd, &limit)
	return cmd
}

func addItemLimit(cmd *cobra.Command, limit *int) {
	cmd.Flags().IntVar(limit, "limit", 20, "maximum number of items to show (0: all)")
}

// maxExcerpt is more of a value than a line of a terminal can show.
const maxExcerpt = 2 << 10

// listItems prints up to limit items of the queue that args names.
func (v *invocation) listItems(
	ctx context.Context, args []string, limit int,
	list func(*queue.Queue, context.Context) iter.Seq2[queue.Entry, error], withStates bool, ifEmpty string,
) error {
	if len(args) != 1 {
		return badArgs("queue %s needs one argument, the queue's name", v.cmd.Name())
	}

	return v.withQueue(ctx, args[0], func(ctx context.Context, q *queue.Queue) error {
		r := entriesResult{Items: []itemLine{}}
		flush := func() error {
			defer func() { r.Items = r.Items[:0] }()
			if withStates {
				return v.print(v.listed(statesResult{r}, ifEmpty))
			}
			return v.print(v.listed(r, ifEmpty))
		}

		// The other formats need all items before they can print the first.
		streams := !v.results.interactive && (v.g.format == "simple" || v.g.format == "fields")
		n := 0
		for e, err := range list(q, ctx) {
			if err != nil {
				return err
			}
			line := itemLine{ID: e.ID, Value: e.Value, Attempts: e.Attempts, Put: e.Put, Reason: e.Reason}
			if withStates {
				line.State, line.Due = string(e.State), e.Due.Round(time.Second).UTC()
			}
			if v.results.interactive && len(line.Value) > maxExcerpt {
				line.Value = bytes.Clone(line.Value[:maxExcerpt])
			}

			r.Items = append(r.Items, line)
			if n++; n == limit {
				break
			}
			if streams {
				if err := flush(); err != nil {
					return err
				}
			}
		}
		return flush()
	})
}

func queueStatsCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "stats NAME",
		Short: "Count a queue's items",
		Long: `Count a queue's ready, claimed, delayed and dead items and its workers, and show the age of the
oldest ready item and any pause. The age is accurate only if the producer's clock agrees with this
host's clock.

That age includes the item's delay. The formats json and fields also give the longest time for which
an item has been ready, unless the server is etcd.`,
		Example: `  muster ctl queue stats mail
  muster ctl queue stats mail -w json`,
		RunE: g.runPrinting(queueStatsResult{}, func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 1 {
				return badArgs("queue stats needs one argument, the queue's name")
			}
			return v.withQueue(ctx, args[0], func(ctx context.Context, q *queue.Queue) error {
				s, err := q.Stats(ctx)
				if err != nil {
					return err
				}
				return v.print(queueStatsResult{
					Ready: s.Ready, Working: s.Working, Delayed: s.Delayed, Dead: s.Dead, Consumers: s.Consumers,
					Oldest: s.Oldest.Round(time.Millisecond).Seconds(), Waiting: v.waitingSeconds(ctx, args[0], s),
					Paused: pauseLineOf(s.Pause),
				})
			})
		}),
	}
}

func queueReplayCommand(g *globals) *cobra.Command {
	var drop bool
	cmd := &cobra.Command{
		Use:   "replay NAME [ID...]",
		Short: "Requeue or delete dead letters (items that ran out of attempts)",
		Long: `Requeue the dead letters with these IDs, or all of them, and reset their attempt counts. With
--drop, delete them instead.`,
		Example: `  muster ctl queue replay mail
  muster ctl queue replay mail 7f-00000000004d2-9c3e11f20a00 --drop`,
		RunE: g.runPrinting(replayedResult{}, func(ctx context.Context, v *invocation, args []string) error {
			if len(args) == 0 {
				return badArgs("queue replay needs a queue name, optionally followed by IDs of dead letters")
			}
			return v.withQueue(ctx, args[0], func(ctx context.Context, q *queue.Queue) error {
				do := q.Replay
				if drop {
					do = q.Drop
				}
				return v.finishWrite(ctx, func(ctx, _ context.Context) error {
					n, err := do(ctx, args[1:]...)
					return cmp.Or(err, v.print(replayedResult{n}))
				})
			})
		}),
	}
	cmd.Flags().BoolVar(&drop, "drop", false, "delete the dead letters instead of requeuing them")
	return cmd
}
