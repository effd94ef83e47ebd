package ctl

import (
	"bytes"
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/recipes/topic"
)

func topicSubscribeCommand(g *globals) *cobra.Command {
	var from, cursor string
	var count int
	var stopping signalPolicy
	cmd := &cobra.Command{
		Use:   "subscribe NAME [-- COMMAND [ARG...]]",
		Short: "Print messages as they are published, or run a command for each",
		Long: `Print each message as it is published, or run COMMAND for it, until Ctrl-C. Messages that were
trimmed before they could be handled are reported on stderr.

--from selects the starting point: "now", "oldest", or a store revision to start after. --cursor
resumes from the position saved under that name. Its first use creates the cursor before the oldest
message.

COMMAND gets the message on standard input, and its number in MUSTER_MESSAGE_SEQ. The position is
saved only after COMMAND has succeeded. If COMMAND fails, the subscriber exits with its exit code.
Signals are handled as in 'muster ctl queue take'.

Without COMMAND, the position is saved as soon as a message is printed. A reader behind a pipe
therefore loses its unread messages when it stops.`,
		Example: `  muster ctl topic subscribe prices
  muster ctl topic subscribe prices --from oldest --count 10
  muster ctl topic subscribe config --cursor web-1 \
    -- sh -c 'cat > app.conf && ./reload'`,
		RunE: g.runPrinting(messageResult{}, func(ctx context.Context, v *invocation, args []string) error {
			var command []string
			if v.cmd.ArgsLenAtDash() == 1 {
				args, command = args[:1], args[1:]
			}
			if len(args) != 1 {
				return badArgs("topic subscribe needs one argument, the topic's name; put '--' before a command")
			}
			if cursor == "" && v.cmd.Flags().Changed("cursor") {
				return badArgs("topic subscribe: --cursor is empty: specify a name, or omit the flag")
			}
			start, err := parseStart(from, cursor, v.cmd.Flags().Changed("from"))
			if err != nil {
				return err
			}
			client, err := v.open(ctx)
			if err != nil {
				return err
			}
			ctx, stop := stopping.catch(ctx, command)
			defer stop()
			v.warnIfUnreachable(ctx, client, strings.TrimSuffix(args[0], "/"))
			t, n := topic.New(client, args[0]), 0
			for m, err := range t.Subscribe(ctx, start) {
				if ctx.Err() != nil {
					return nil
				}
				if err != nil {
					return err
				}
				switch {
				case m.Missed == 0 && len(command) > 0:
					job := v.job(command, fmt.Sprint("MUSTER_MESSAGE_SEQ=", m.Seq))
					job.Stdin = bytes.NewReader(m.Value)
					var stopped bool
					if stopped, err = v.supervise(ctx, context.WithoutCancel(ctx), job, stopping); stopped {
						fmt.Fprintf(v.err, "Warning: message %d: the subscriber was stopped; it counts as unread%s\n",
							m.Seq, explainDoubt(err))
						return nil
					}
					n++
				case m.Missed == 0:
					err = v.print(messageResult{m.Seq, m.Revision, m.Value})
					n++
				case m.Missed < 0:
					fmt.Fprintf(v.err, "Warning: messages up to sequence number %d may have been missed, because the topic was trimmed or the store was restored\n", m.Seq)
				default:
					fmt.Fprintf(v.err, "Warning: %d messages, up to sequence number %d, were trimmed before they could be printed\n", m.Missed, m.Seq)
				}
				if err == nil && cursor != "" {
					err = t.Save(ctx, cursor, m)
				}
				if err != nil || n == count && count > 0 {
					return err
				}
			}
			return nil
		}),
	}
	cmd.Flags().StringVar(&from, "from", "now", "where to begin: now, oldest, or a revision")
	cmd.Flags().StringVar(&cursor, "cursor", "", "name under which the read position is saved, so that a later run resumes from there")
	cmd.Flags().IntVar(&count, "count", 0, "exit after this many messages (0: unlimited)")
	stopping.register(cmd.Flags(), "message")
	complete(cmd, "from", "now", "oldest")
	return cmd
}

func parseStart(from, cursor string, given bool) (topic.Start, error) {
	switch {
	case cursor != "" && given:
		return topic.Start{}, badArgs("topic subscribe: --cursor and --from cannot be used together")
	case cursor != "":
		return topic.FromCursor(cursor), nil
	case from == "now":
		return topic.FromNow(), nil
	case from == "oldest":
		return topic.FromOldest(), nil
	}
	rev, err := strconv.ParseInt(from, 10, 64)
	if err != nil || rev < 1 {
		return topic.Start{}, badArgs("topic subscribe: invalid --from %q: specify now, oldest or a revision number", from)
	}
	return topic.FromRevision(rev), nil
}

type messageResult struct {
	Seq      int64  `json:"seq"`
	Revision int64  `json:"revision"`
	Value    []byte `json:"value"`
}

func (r messageResult) simple(t *text) { t.value(r.Value) }
func (r messageResult) fields(t *text) {
	t.printf("\"Seq\" : %d\n\"Revision\" : %d\n\"Value\" : %q\n\n", r.Seq, r.Revision, r.Value)
}
