package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func queueCancelCommand(g *globals) *cobra.Command {
	cmd := itemChangeCommand(g, &cobra.Command{
		Use:   "cancel",
		Short: "Delete items that no worker has claimed, or purge a queue",
		Long: `Delete the ready, delayed or dead items with these IDs, and print their number. A canceled item is
never delivered again. If an item is claimed or is not in the queue, the command cancels the others
and fails. 'queue peek --all' lists the IDs.

--all purges the queue: it deletes every item that is not claimed, and keeps a pause. Pause the
queue first, or its workers take items meanwhile.

A canceled item's --dedup-id stays in effect for its five minutes, so put its replacement with
another one.`,
		Example: `  muster ctl queue cancel mail 7f-00000000004d2-9c3e11f20a00
  muster ctl queue cancel mail --all`,
	}, (*queue.Queue).Cancel, queue.StateReady, queue.StateDelayed, queue.StateDead)

	cmd.Use = "cancel NAME [ID...]"
	all := cmd.Flags().Bool("all", false, "cancel all ready, delayed and dead items")
	byID, purge := cmd.RunE, g.runPrinting(replayedResult{}, purgeQueue)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *all {
			return purge(cmd, args)
		}
		return byID(cmd, args)
	}
	return cmd
}

func purgeQueue(ctx context.Context, v *invocation, args []string) error {
	if len(args) != 1 {
		return badArgs("queue cancel --all needs one argument, the queue's name, and no IDs")
	}
	return v.withQueue(ctx, args[0], func(ctx context.Context, q *queue.Queue) error {
		return v.finishWrite(ctx, func(ctx, _ context.Context) error {
			n, err := q.CancelAll(ctx)
			if err != nil && n == 0 {
				return err
			}
			if s, _ := q.Stats(ctx); s.Working > 0 { // an error costs only the note
				v.notef("Note: workers still hold %s, which will return to the queue on failure.\n",
					phrase.Count(s.Working, "item"))
			}
			return cmp.Or(err, v.print(replayedResult{n}))
		})
	})
}

func queueExpediteCommand(g *globals) *cobra.Command {
	return itemChangeCommand(g, &cobra.Command{
		Use:   "expedite",
		Short: "Make delayed items due now",
		Long: `End the delay of the items with these IDs, and print how many of them are now ready. They keep their
attempt counts. If an item is claimed, dead or not in the queue, the command expedites the others
and fails. 'queue peek --all' lists the IDs.`,
		Example: `  muster ctl queue expedite mail 7f-00000000004d2-9c3e11f20a00`,
	}, (*queue.Queue).Expedite, queue.StateReady, queue.StateDelayed)
}

// itemChangeCommand sets up cmd to change items by their IDs. The command fails unless change finds
// each item in one of the accepted states.
func itemChangeCommand(
	g *globals, cmd *cobra.Command,
	change func(*queue.Queue, context.Context, ...string) (map[string]queue.State, error), accepted ...queue.State,
) *cobra.Command {
	verb := cmd.Name()
	cmd.Use += " NAME ID..."
	cmd.RunE = g.runPrinting(replayedResult{}, func(ctx context.Context, v *invocation, args []string) error {
		if len(args) < 2 {
			return badArgs("queue %s needs a queue name, followed by IDs of items", verb)
		}

		name, ids := args[0], slices.Compact(slices.Sorted(slices.Values(args[1:])))
		return v.withQueue(ctx, name, func(ctx context.Context, q *queue.Queue) error {
			return v.finishWrite(ctx, func(ctx, _ context.Context) error {
				found, err := change(q, ctx, ids...)
				left := slices.DeleteFunc(slices.Clone(ids), func(id string) bool {
					return slices.Contains(accepted, found[id])
				})
				if err == nil || errors.Is(err, queue.ErrClaimed) {
					err = v.reportUnchanged(name, left, found)
				} else if len(found) == 0 {
					return err
				}
				return cmp.Or(err, v.print(replayedResult{len(ids) - len(left)}))
			})
		})
	})
	return cmd
}

// reportUnchanged returns an error for the last of the given items, and notes the others.
func (v *invocation) reportUnchanged(name string, ids []string, found map[string]queue.State) error {
	for i, id := range ids {
		f := &failure{
			code: exitError,
			text: fmt.Sprintf("item %q is not in the queue; it may have been completed or canceled", id),
			hint: termescape.Command("muster ctl queue peek --all %s", termescape.ShellArgs(name)) + " lists the items",
		}
		switch found[id] {
		case queue.StateClaimed:
			f.text = "item " + id + " is claimed by a worker"
			f.hint = "wait until its attempt has ended, or stop that worker; 'queue pause' prevents the next attempt"
		case queue.StateDead:
			f.text = "item " + id + " is a dead letter"
			f.hint = "try " + termescape.Command("muster ctl queue replay %s", termescape.ShellArgs(name, id))
		}
		if i == len(ids)-1 {
			return f
		}
		v.notef("Warning: %s\n", f.text)
	}
	return nil
}

func queuePauseCommand(g *globals) *cobra.Command {
	var author overrideFlags
	cmd := &cobra.Command{
		Use:   "pause NAME",
		Short: "Stop delivering a queue's items",
		Long: `Stop delivering a queue's items until 'queue resume' is run. Producers can still put items, claimed
items finish, and workers wait. Repeating the command replaces the author and the reason.

The pause appears in 'queue list', 'queue stats' and 'muster ctl history', and after an hour in
'muster ctl doctor'.`,
		Example: `  muster ctl queue pause mail --reason "the provider is down"`,
		RunE: g.runPrinting(pauseResult{}, func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 1 {
				return badArgs("queue pause needs one argument, the queue's name")
			}
			return v.withQueue(ctx, args[0], func(ctx context.Context, q *queue.Queue) error {
				return v.finishWrite(ctx, func(ctx, _ context.Context) error {
					switch err := q.Pause(ctx, author.author(), author.reason); {
					case errors.Is(err, sdk.ErrInvalid):
						return badArgs("%v", err)
					case errors.Is(err, sdk.ErrNoSpace), errors.Is(err, sdk.ErrQuotaExceeded):
						return withHint(exitError, err,
							"below feature level 6, a pause needs free space: finish the upgrade, or delete keys")
					case err != nil:
						return err
					}
					v.noteRunningWork(ctx, q)
					return v.print(pauseResult{Queue: args[0], Paused: true, Changed: true})
				})
			})
		}),
	}
	author.addAuthorFlags(cmd.Flags())
	return cmd
}

// noteRunningWork says what a pause has not stopped, or that the queue's name may be mistyped.
func (v *invocation) noteRunningWork(ctx context.Context, q *queue.Queue) {
	switch s, err := q.Stats(ctx); {
	case err != nil: // the pause has succeeded nevertheless
	case s.Working > 0:
		v.notef("Note: workers still hold %s; 'queue stats' shows when they are done.\n",
			phrase.Count(s.Working, "item"))
	case s.Ready+s.Delayed+s.Dead+s.Consumers == 0:
		v.notef("Note: the queue has no items or workers now; check its name with 'queue list'.\n")
	}
}

func queueResumeCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "resume NAME",
		Short:   "End a queue's pause",
		Long:    `End a queue's pause, whoever its author is. Waiting workers continue at once.`,
		Example: `  muster ctl queue resume mail`,
		RunE: g.runPrinting(pauseResult{}, func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 1 {
				return badArgs("queue resume needs one argument, the queue's name")
			}
			return v.withQueue(ctx, args[0], func(ctx context.Context, q *queue.Queue) error {
				return v.finishWrite(ctx, func(ctx, _ context.Context) error {
					wasPaused, err := q.Unpause(ctx)
					if err != nil {
						return err
					}
					return v.print(pauseResult{Queue: args[0], Changed: wasPaused})
				})
			})
		}),
	}
}
