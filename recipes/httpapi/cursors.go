package httpapi

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/protocol/cursorvalue"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/topiccursor"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

type cursorMove struct {
	Next  int64 `json:"next" doc:"The sequence number of the cursor's next message."`
	Moved bool  `json:"moved" doc:"False if the cursor had already passed the message to skip."`
}

type ignoredSave struct {
	Moved bool `json:"moved" doc:"The cursor was moved, so nothing was saved. Subscribe again with only its name."`
}

type trimResult struct {
	Deleted int64 `json:"deleted" doc:"The number of messages that were deleted."`

	Warning string `json:"warning,omitempty" doc:"Which cursors could not be moved, and why."`
}

func (c *call) readCursor(ctx context.Context, name string) (sdk.GetResult, error) {
	return outcome.Get(ctx, c.cfg.Client, topiccursor.Key(c.name+"/", name))
}

func (c *call) cursorName() (string, error) {
	name := c.q.PathValue("cursor")
	if len(name) > maxText {
		return "", httpx.Errorf(http.StatusBadRequest, "a cursor's name must be at most %d bytes long", maxText)
	}
	return name, nil
}

// parseDelivery returns the cursor and the event that the request names, and the cursor's mark.
func (c *call) parseDelivery(
	ctx context.Context, event *param,
) (name string, m topic.Message, mark cursorvalue.Mark, err error) {
	if name, err = c.cursorName(); err != nil {
		return name, m, mark, err
	}
	id := c.query.Get(event.name)
	if position, _, _ := strings.Cut(id, "."); !strings.Contains(position, "-") {
		return name, m, mark, httpx.Errorf(http.StatusBadRequest, "%.100q is not the id of a message or gap event", id)
	}

	r, err := c.readCursor(ctx, name)
	if err != nil {
		return name, m, mark, err
	}
	kv, _ := r.First()
	v, _ := cursorvalue.Parse(kv.Value) // an invalid value has no mark
	m, err = parseEventID(id, r.Header.Revision, c.cfg.Client.History())
	return name, m, v.Mark, err
}

func (c *call) saveCursor(ctx context.Context) error {
	name, m, mark, err := c.parseDelivery(ctx, handled)
	if err != nil {
		return err
	}

	// A client that has disconnected may save a later position through another server, so its
	// request counts as timed out, and gets no last attempt.
	saving, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancel(nil)
	defer context.AfterFunc(ctx, func() { cancel(context.DeadlineExceeded) })()
	err = c.topic(topicKey{name: c.name}).Save(saving, name, m)

	// The stream follows a move too, but the client may still have many earlier events to read.
	position := cursorvalue.Position{Seq: m.Seq, Revision: m.Revision}
	if mark.Rejects(cursorvalue.Delivery{Position: position, Epoch: m.Epoch}) {
		return c.respond(ignoredSave{Moved: true}, err)
	}
	return c.respond(nil, err)
}

func (c *call) reportFailure(ctx context.Context) error {
	name, m, _, err := c.parseDelivery(ctx, failedEvent)
	if err != nil {
		return err
	}
	if c.numbers[failedGap] != 0 {
		m.Missed = -1
	}
	cause := errors.New(c.query.Get(failureReason.name))
	return c.respond(nil, explainMissing(topic.New(c.cfg.Client, c.name).ReportFailure(ctx, name, m, cause)))
}

func (c *call) skipMessage(ctx context.Context) error {
	return c.moveCursor(ctx, (*topic.Topic).Skip, c.numbers[skipSeq])
}

func (c *call) seekCursor(ctx context.Context) error {
	to := c.query.Get(seekTo.name)
	seq, err := strconv.ParseInt(to, 10, 64)
	if to == "end" {
		seq = topic.End
	} else if err != nil || seq < 1 {
		return httpx.Errorf(http.StatusBadRequest, "to=%.100q: expected the number of a message, or end", to)
	}
	return c.moveCursor(ctx, (*topic.Topic).Seek, seq)
}

func (c *call) moveCursor(
	ctx context.Context, move func(*topic.Topic, context.Context, string, int64) (topic.Move, error), seq int64,
) error {
	name, err := c.cursorName()
	if err != nil {
		return err
	}
	result, err := move(topic.New(c.cfg.Client, c.name), ctx, name, seq)
	return c.respond(cursorMove(result), explainMissing(err))
}

func (c *call) trim(ctx context.Context) error {
	report, err := topic.New(c.cfg.Client, c.name).TrimAndReport(ctx, c.numbers[trimKeep])
	result := trimResult{Deleted: report.Deleted}
	if report.Unmoved != nil {
		result.Warning = report.Unmoved.Error()
	}
	return c.respond(result, explainMissing(err))
}

// explainMissing gives a missing topic or cursor the status 404, with its own text.
func explainMissing(err error) error {
	if errors.Is(err, topic.ErrNoTopic) || errors.Is(err, topic.ErrNoCursor) {
		return &httpx.Error{Status: http.StatusNotFound, Err: err}
	}
	return err
}
