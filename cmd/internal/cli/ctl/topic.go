package ctl

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/recipes/topic"
)

func topicCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "topic",
		Short: "Publish and subscribe to messages",
		Example: `  muster ctl topic subscribe prices
  muster ctl topic publish prices 42`,
	}
	cmd.AddCommand(topicPublishCommand(g), topicSubscribeCommand(g), topicListCommand(g), topicTrimCommand(g))
	cmd.AddCommand(topicSkipCommand(g), topicSeekCommand(g))
	return cmd
}

func topicListCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "list [PREFIX]",
		Short: "List the topics, with their sizes and cursors",
		Long: `List the topics that you may read: name, number and size of the retained messages, last sequence
number, and the slowest cursor with its lag. A lag above the number of messages means that unread
messages were trimmed. -w fields and -w json show the 50 slowest cursors, with the error
of a subscriber that fails.`,
		Example: `  muster ctl topic list
  muster ctl topic list shop/ -w json`,
		RunE: g.runList("topic", "Start one with 'muster ctl topic publish NAME VALUE'.",
			func(all listPage) listForm { return topicsResult{all.Topics} }),
	}
}

func topicTrimCommand(g *globals) *cobra.Command {
	var keep int64
	trim := func(ctx context.Context, v *invocation, args []string) (result, error) {
		if len(args) != 1 {
			return nil, badArgs("topic trim needs one argument, the topic's name")
		}
		if !v.cmd.Flags().Changed("keep") || keep < 0 {
			return nil, badArgs("topic trim needs --keep with the number of messages to keep, 0 or more")
		}
		ctx, client, err := v.openLimited(ctx)
		if err != nil {
			return nil, err
		}

		var report topic.TrimReport
		err = v.finishWrite(ctx, func(ctx, _ context.Context) (err error) {
			report, err = topic.New(client, args[0]).TrimAndReport(ctx, keep)
			return err
		})
		deleted := report.Deleted
		if deleted == 0 && report.Moved > 0 {
			v.notef("Note: cursors that were moved past messages deleted earlier: %d\n", report.Moved)
		}
		if report.Unmoved != nil {
			v.notef("Warning: %v\nUntil the next compaction, subscribers can still get the deleted messages. "+
				"To move their cursors, repeat the command with the permission or space.\n", report.Unmoved)
		}
		if err != nil && deleted > 0 {
			v.notef("Note: %d messages were deleted so far. Repeat the command to continue.\n", deleted)
		}
		return trimmedResult{deleted}, err
	}
	cmd := &cobra.Command{
		Use:   "trim NAME --keep N",
		Short: "Delete a topic's oldest messages",
		Long: `Delete all but the newest N messages, whether or not subscribers have read them, and print how many
were deleted. Numbering continues. Cursors that are behind those N messages move there, and their
subscribers get a gap. A cursor that cannot be written, for lack of permission or space, stays, with
a warning; its subscriber can get the deleted messages until the next compaction.

The command also works in a full store. The space is free after the next compaction, which is
automatic if the members' retention is auto; otherwise see 'muster ctl compaction'.`,
		Example: `  muster ctl topic trim prices --keep 1000`,
		RunE:    g.runForResult(trimmedResult{}, trim),
	}
	cmd.Flags().Int64Var(&keep, "keep", 0, "number of messages to keep (required)")
	return cmd
}

func topicPublishCommand(g *globals) *cobra.Command {
	var count, size int64
	var age time.Duration
	cmd := &cobra.Command{
		Use:   "publish NAME [VALUE...]",
		Short: "Publish messages",
		Long: `Atomically publish one message for each VALUE, or one message read from standard input, and print
the sequence number of the last. All subscribers receive the same messages in the same order.
Empty input is an error; for an empty message, pass "" as VALUE.

Messages remain available to later subscribers until they are trimmed. Without a limit, they stay in
the servers' memory forever. --max-count and --max-bytes trim the whole topic, whereas --max-age
applies only to the new messages.`,
		Example: `  muster ctl topic publish prices 42 43 --max-count 1000
  muster ctl topic publish config --max-age 24h < app.yaml`,
		RunE: g.runForResult(publishedResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			if len(args) == 0 {
				return nil, badArgs("topic publish needs a topic name, followed by values or with one value on standard input")
			}
			values, err := v.readValues(args[1:])
			if err != nil {
				return nil, err
			}
			ctx, client, err := v.openLimited(ctx)
			if err != nil {
				return nil, err
			}
			t := topic.New(client, args[0], topic.WithMaxCount(count), topic.WithMaxBytes(size), topic.WithMaxAge(age))
			var seq int64
			err = v.finishWrite(ctx, func(ctx, _ context.Context) (err error) {
				seq, err = t.Publish(ctx, values...)
				return err
			})
			return publishedResult{seq}, err
		}),
	}
	cmd.Flags().Int64Var(&count, "max-count", 0, "maximum number of messages to keep in the topic (0: unlimited)")
	cmd.Flags().Int64Var(&size, "max-bytes", 0, "maximum total size in bytes of the messages kept in the topic (0: unlimited)")
	cmd.Flags().DurationVar(&age, "max-age", 0, "how long to keep the published messages (0: unlimited)")
	return cmd
}

type publishedResult struct {
	Seq int64 `json:"seq"`
}

func (r publishedResult) simple(t *text) { t.printf("%d\n", r.Seq) }
func (r publishedResult) fields(t *text) { t.printf("\"Seq\" : %d\n", r.Seq) }

type trimmedResult struct {
	Deleted int64 `json:"deleted"`
}

func (r trimmedResult) simple(t *text) { t.printf("%d\n", r.Deleted) }
func (r trimmedResult) fields(t *text) { t.printf("\"Deleted\" : %d\n", r.Deleted) }
