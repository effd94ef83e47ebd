package ctl

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/recipes/topic"
)

// A subscriber implements "topic subscribe".
type subscriber struct {
	*invocation

	cursor   string
	count    int
	stopping signalPolicy

	topic   *topic.Topic
	start   topic.Start
	command []string
}

func topicSubscribeCommand(g *globals) *cobra.Command {
	var s subscriber
	var from string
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
Signals are handled as in 'muster ctl queue take'. If 'topic skip' or 'topic seek' moves the cursor
from its message, COMMAND gets SIGTERM, and SIGKILL after 2 s, and the subscriber continues.

Without COMMAND, the position is saved when a message is printed or, if the output is a pipe on
Linux, when the reader has taken it. With --count, a reader that keeps the pipe open but takes
nothing for 2 s is not waited for: the run prints the rest and saves the position.`,
		Example: `  muster ctl topic subscribe prices
  muster ctl topic subscribe prices --from oldest --count 10
  muster ctl topic subscribe config --cursor web-1 \
    -- sh -c 'cat > app.conf && ./reload'`,
		RunE: g.runPrinting(messageResult{}, func(ctx context.Context, v *invocation, args []string) error {
			if v.cmd.ArgsLenAtDash() == 1 {
				args, s.command = args[:1], args[1:]
			}
			if len(args) != 1 {
				return badArgs("topic subscribe needs one argument, the topic's name; put '--' before a command")
			}
			if s.cursor == "" && v.cmd.Flags().Changed("cursor") {
				return badArgs("topic subscribe: --cursor is empty: specify a name, or omit the flag")
			}
			start, err := parseStart(from, s.cursor, v.cmd.Flags().Changed("from"))
			if err != nil {
				return err
			}
			client, err := v.open(ctx)
			if err != nil {
				return err
			}
			s.invocation, s.topic, s.start = v, topic.New(client, args[0]), start
			ctx, stop := s.stopping.catch(ctx, s.command)
			defer stop()
			v.warnIfUnreachable(ctx, client, strings.TrimSuffix(args[0], "/"))
			return s.run(ctx)
		}),
	}
	cmd.Flags().StringVar(&from, "from", "now", "where to begin: now, oldest, or a revision")
	cmd.Flags().StringVar(&s.cursor, "cursor", "",
		"name under which the read position is saved, so that a later run resumes from there")
	cmd.Flags().IntVar(&s.count, "count", 0, "exit after this many messages (0: unlimited)")
	s.stopping.register(cmd.Flags(), "message")
	complete(cmd, "from", "now", "oldest")
	return cmd
}

// errStopped ends a subscription whose command was stopped by a signal.
var errStopped = errors.New("the subscriber was stopped")

// errMoved ends the work on a message from which the cursor was moved.
var errMoved = errors.New("the cursor was moved")

// run handles messages until ctx ends or the count is reached.
func (s *subscriber) run(ctx context.Context) error {
	if s.cursor != "" && len(s.command) == 0 {
		pipe, err := s.openPipe(s.count > 0)
		if err != nil {
			return err
		}
		if pipe != nil {
			defer pipe.Close()
			return s.pipeMessages(ctx, pipe)
		}
	}

	err := s.receive(ctx, func(m topic.Message) error {
		if err := s.process(ctx, m); err != nil || s.cursor == "" {
			return err
		}
		return s.topic.Save(ctx, s.cursor, m)
	})
	if errors.Is(err, errStopped) {
		return nil
	}
	return err
}

// receive calls handle for each message and gap, until that fails, ctx ends or the count is reached.
func (s *subscriber) receive(ctx context.Context, handle func(topic.Message) error) error {
	n := 0
	for m, err := range s.topic.Subscribe(ctx, s.start) {
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			return err
		case m.Missed == 0:
			n++
		case m.Missed < 0:
			fmt.Fprintf(s.err, "Warning: messages up to sequence number %d may have been missed, "+
				"because the topic was trimmed or the store was restored\n", m.Seq)
		default:
			fmt.Fprintf(s.err, "Warning: %d messages, up to sequence number %d, "+
				"were trimmed before they could be printed\n", m.Missed, m.Seq)
		}
		if err := handle(m); errors.Is(err, errMoved) {
			n--
		} else if err != nil || (s.count > 0 && n == s.count) {
			return err
		}
	}
	return nil
}

// process prints m or runs the command on it, unless m is a gap.
func (s *subscriber) process(ctx context.Context, m topic.Message) error {
	if m.Missed != 0 {
		return nil
	}
	if len(s.command) == 0 {
		return s.print(messageResult{m.Seq, m.Revision, m.Value})
	}

	job := s.job(s.command, fmt.Sprint("MUSTER_MESSAGE_SEQ=", m.Seq))
	job.Stdin = bytes.NewReader(m.Value)
	wanted, release := s.untilMoved(context.WithoutCancel(ctx), m)
	stopped, err := s.supervise(ctx, wanted, job, s.stopping)
	release()
	if stopped {
		fmt.Fprintf(s.err, "Warning: message %d: the subscriber was stopped; it counts as unread%s\n",
			m.Seq, explainDoubt(err))
		return errStopped
	}
	if errors.Is(err, errMoved) {
		fmt.Fprintf(s.err, "Warning: message %d: the cursor was moved, so the command was stopped\n", m.Seq)
		return err
	}
	if err != nil && s.cursor != "" {
		_ = s.topic.ReportFailure(ctx, s.cursor, m, err) // the command's error matters more
	}
	return err
}

// untilMoved returns a context that ends with errMoved when a skip or seek passes m. It costs no
// request in the first second, within which most commands finish.
func (s *subscriber) untilMoved(ctx context.Context, m topic.Message) (_ context.Context, release func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		if s.cursor != "" && retry.Sleep(ctx, time.Second) && s.topic.AwaitMove(ctx, s.cursor, m) == nil {
			cancel(errMoved)
		}
	})
	return ctx, func() {
		cancel(nil)
		watching.Wait()
	}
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
