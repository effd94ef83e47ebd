package ctl

import (
	"context"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/recipes/topic"
)

func topicSkipCommand(g *globals) *cobra.Command {
	skip := func(ctx context.Context, v *invocation, args []string) (result, error) {
		if len(args) < 2 || len(args) > 3 {
			return nil, badArgs("topic skip needs a topic's name, a cursor's name, and optionally a message's number")
		}
		var seq int64
		if len(args) == 3 {
			var err error
			if seq, err = strconv.ParseInt(args[2], 10, 64); err != nil || seq < 0 {
				return nil, badArgs("topic skip: %q is not the number of a message", args[2])
			}
		}
		return v.moveCursor(ctx, (*topic.Topic).Skip, args[0], args[1], seq)
	}
	return &cobra.Command{
		Use:   "skip NAME CURSOR [SEQ]",
		Short: "Move a cursor past the message that blocks it",
		Long: `Move a cursor past message SEQ, which must be its next message or the one on which its subscriber
fails. If the cursor has already passed SEQ, nothing changes, so the command is safe to repeat.
Without SEQ, skip the message whose failure the subscriber has recorded; 'muster ctl doctor' shows
it. SEQ is required if the cursor's last move was a skip. A running subscriber follows, and stops
its command for that message.`,
		Example: `  muster ctl topic skip orders billing 42`,
		RunE:    g.runForResult(cursorMoveResult{}, skip),
	}
}

func topicSeekCommand(g *globals) *cobra.Command {
	seek := func(ctx context.Context, v *invocation, args []string) (result, error) {
		if len(args) != 3 {
			return nil, badArgs("topic seek needs a topic's name, a cursor's name, and a message's number or 'end'")
		}
		seq, err := strconv.ParseInt(args[2], 10, 64)
		if args[2] == "end" {
			seq = topic.End
		} else if err != nil || seq < 1 {
			return nil, badArgs("topic seek: invalid position %q: specify the number of a message, or 'end'", args[2])
		}
		return v.moveCursor(ctx, (*topic.Topic).Seek, args[0], args[1], seq)
	}
	return &cobra.Command{
		Use:   "seek NAME CURSOR SEQ|end",
		Short: "Move a cursor to a message, or to the end",
		Long: `Move a cursor forward or backward, so that its next message is SEQ, or the first retained one after
that. With "end", it is the next one to be published. A running subscriber follows, and gets no gap
for the messages that the cursor passes.`,
		Example: `  muster ctl topic seek orders billing 1
  muster ctl topic seek orders billing end`,
		RunE: g.runForResult(cursorMoveResult{}, seek),
	}
}

func (v *invocation) moveCursor(
	ctx context.Context, move func(*topic.Topic, context.Context, string, int64) (topic.Move, error),
	name, cursor string, seq int64,
) (result, error) {
	ctx, client, err := v.openLimited(ctx)
	if err != nil {
		return nil, err
	}

	var done topic.Move
	err = v.finishWrite(ctx, func(ctx, _ context.Context) (err error) {
		done, err = move(topic.New(client, name), ctx, cursor, seq)
		return err
	})
	return cursorMoveResult{Next: done.Next, Moved: done.Moved, cursor: cursor, seq: seq}, err
}

type cursorMoveResult struct {
	Next  int64 `json:"next"`
	Moved bool  `json:"moved"`

	cursor string
	seq    int64 // as requested
}

func (r cursorMoveResult) simple(t *text) {
	if r.Moved {
		t.printf("Cursor %s moved; its next message is %d\n", r.cursor, r.Next)
		return
	}
	t.printf("Cursor %s has already passed message %d; its next message is %d\n", r.cursor, r.seq, r.Next)
}

func (r cursorMoveResult) fields(t *text) {
	t.printf("\"Next\" : %d\n\"Moved\" : %t\n", r.Next, r.Moved)
}
