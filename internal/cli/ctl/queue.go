package ctl

import (
	"context"
	"io"
	"iter"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/recipes/queue"
)

func queueCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "queue",
		Short: "Queues of work: put items in, have each done by one worker",
		Long: `Queues of work. An item that was put is given to one worker at a time until one has done it; if a worker dies, another gets
it. What fails too often is kept as a dead letter.`,
		Example: `  muster ctl queue put mail "to: alice" "to: bob"
  muster ctl queue take mail --forever -- ./send-mail
  muster ctl queue stats mail`,
	}
	cmd.AddCommand(queuePutCommand(g), queueTakeCommand(g), queueStatsCommand(g), queueReplayCommand(g),
		queueListCommand(g, "peek", "Show the items that are next, and take none",
			`Show the items that can be taken, the next first: ID, attempts so far, why it was last given back, value.`, (*queue.Queue).Peek),
		queueListCommand(g, "dead", "Show the dead letters",
			`Show the items that were given up after too many attempts: ID, attempts, why it was last given back, value. 'queue replay'
has them taken again, or deletes them.`, (*queue.Queue).Dead))
	return cmd
}

// withQueue runs what takes one request or a few, within --command-timeout.
func (v *invocation) withQueue(ctx context.Context, name string, fn func(context.Context, *queue.Queue) error, opts ...queue.Option) error {
	client, err := v.open(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, v.g.commandTimeout)
	defer cancel()
	return fn(ctx, queue.New(client, name, opts...))
}

func queuePutCommand(g *globals) *cobra.Command {
	var m queue.Message
	var maxDepth int
	cmd := &cobra.Command{
		Use:   "put NAME [VALUE...]",
		Short: "Put items into a queue",
		Long: `Put an item for each VALUE, or one with all of the input, and print the IDs. Up to 30 items are put all or none.

Items are taken by priority, and otherwise in order. A delay is counted by the servers' clock: it is never shorter, and about two
seconds longer at most. A --dedup-id keeps a message from being put twice: for five minutes the answer is the first one's ID.`,
		Example: `  muster ctl queue put mail "to: alice"
  muster ctl queue put images --priority 5 < photo.jpg
  muster ctl queue put reports weekly --delay 1h --dedup-id "report-$(date +%V)"`,
		RunE: g.printing(queuedResult{}, func(ctx context.Context, v *invocation, p Printer, args []string) error {
			if len(args) == 0 {
				return badArgs("queue put needs a queue's name and values, or a value as input")
			}
			values, err := v.values(args[1:])
			if err != nil {
				return err
			}
			var ms []queue.Message
			for _, value := range values {
				one := m
				one.Value = value
				ms = append(ms, one)
			}
			return v.withQueue(ctx, args[0], func(ctx context.Context, q *queue.Queue) error {
				ids, err := q.Put(ctx, ms...)
				if len(ids) > 0 {
					err = firstOf(err, p.Print(queuedResult{ids}))
				}
				return err
			}, queue.WithMaxDepth(maxDepth))
		}),
	}
	f := cmd.Flags()
	f.Int8Var(&m.Priority, "priority", 0, "from -128 to 127; the greater, the sooner")
	f.DurationVar(&m.Delay, "delay", 0, "how long the items can't be taken yet")
	f.StringVar(&m.DedupID, "dedup-id", "", "put nothing if something with this id was put in the last five minutes")
	f.IntVar(&maxDepth, "max-depth", 0, "refuse to have more items in the queue than this; 0: no bound")
	return cmd
}

// values are the arguments or, without any, all of the input.
func (v *invocation) values(args []string) ([][]byte, error) {
	if len(args) == 0 {
		all, err := io.ReadAll(v.in)
		if err != nil {
			return nil, failed(exitInput, "can't read the input: %s", err)
		}
		return [][]byte{all}, nil
	}
	var out [][]byte
	for _, a := range args {
		out = append(out, []byte(a))
	}
	return out, nil
}

func firstOf(errs ...error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

func queueListCommand(g *globals, name, short, long string, list func(*queue.Queue, context.Context) iter.Seq2[queue.Entry, error]) *cobra.Command {
	var limit int
	cmd := &cobra.Command{
		Use: name + " NAME", Short: short, Long: long,
		Example: strings.ReplaceAll(`  muster ctl queue NAME mail
  muster ctl queue NAME mail --limit 1 -w json`, "NAME", name),
		RunE: g.printing(entriesResult{}, func(ctx context.Context, v *invocation, p Printer, args []string) error {
			if len(args) != 1 {
				return badArgs("queue %s needs one argument, the queue's name", name)
			}
			return v.withQueue(ctx, args[0], func(ctx context.Context, q *queue.Queue) error {
				r := entriesResult{Items: []itemLine{}}
				for e, err := range list(q, ctx) {
					if err != nil {
						return err
					}
					r.Items = append(r.Items, itemLine{ID: e.ID, Value: e.Value, Attempts: e.Attempts, Put: e.Put, Reason: e.Reason})
					if len(r.Items) == limit {
						break
					}
				}
				return p.Print(r)
			})
		}),
	}
	cmd.Flags().IntVar(&limit, "limit", 20, "how many to show; 0: all")
	return cmd
}

func queueStatsCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "stats NAME",
		Short: "Count a queue's items",
		Long: `Count a queue's items: ready to be taken, in work, delayed, dead; the workers; and how long ago the oldest ready item was put, as far
as the clocks of who put it and of this machine agree.`,
		Example: `  muster ctl queue stats mail
  muster ctl queue stats mail -w json`,
		RunE: g.printing(queueStatsResult{}, func(ctx context.Context, v *invocation, p Printer, args []string) error {
			if len(args) != 1 {
				return badArgs("queue stats needs one argument, the queue's name")
			}
			return v.withQueue(ctx, args[0], func(ctx context.Context, q *queue.Queue) error {
				s, err := q.Stats(ctx)
				if err != nil {
					return err
				}
				return p.Print(queueStatsResult{
					Ready: s.Ready, Working: s.Working, Delayed: s.Delayed, Dead: s.Dead, Consumers: s.Consumers,
					Oldest: s.Oldest.Round(time.Millisecond).Seconds(),
				})
			})
		}),
	}
}

func queueReplayCommand(g *globals) *cobra.Command {
	var drop bool
	cmd := &cobra.Command{
		Use:   "replay NAME [ID...]",
		Short: "Have dead letters taken again",
		Long:  `Put the dead letters with these IDs, or all of them, back into the queue with all their attempts before them; or delete them with --drop.`,
		Example: `  muster ctl queue replay mail
  muster ctl queue replay mail 7f-00000000004d2-9c3e11f20a00 --drop`,
		RunE: g.printing(replayedResult{}, func(ctx context.Context, v *invocation, p Printer, args []string) error {
			if len(args) == 0 {
				return badArgs("queue replay needs a queue's name, and takes IDs of dead letters")
			}
			return v.withQueue(ctx, args[0], func(ctx context.Context, q *queue.Queue) error {
				do := q.Replay
				if drop {
					do = q.Drop
				}
				n, err := do(ctx, args[1:]...)
				return firstOf(err, p.Print(replayedResult{n}))
			})
		}),
	}
	cmd.Flags().BoolVar(&drop, "drop", false, "delete them instead")
	return cmd
}
