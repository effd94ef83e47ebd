package dispatch

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/sdk"
)

// Limits of the messages in one Publish request.
const (
	MaxMessages     = 100
	MaxMessageBytes = 256 << 10 // their total size
)

// TopicSpec identifies a topic and the limits that its publisher applies.
type TopicSpec struct {
	Prefix             string
	MaxCount, MaxBytes int64
	MaxAge             time.Duration
}

func (s TopicSpec) encode() []byte {
	b := appendNumbers(nil, uint64(max(s.MaxCount, 0)), uint64(max(s.MaxBytes, 0)), uint64(max(s.MaxAge, 0)))
	return appendField(b, s.Prefix)
}

// ParseTopicSpec decodes the first message of a topic's stream.
func ParseTopicSpec(b []byte) (s TopicSpec, ok bool) {
	var n [3]uint64
	var f [1][]byte
	rest, ok := next(b, n[:], f[:])
	s = TopicSpec{Prefix: string(f[0]), MaxCount: int64(n[0]), MaxBytes: int64(n[1]), MaxAge: time.Duration(n[2])}
	return s, ok && len(rest) == 0
}

// NewTopicClient returns a client for one publisher, which must make one request at a time.
func NewTopicClient(store *sdk.Client, spec TopicSpec) *Client {
	return &Client{store: store, prefix: spec.Prefix, service: service{
		method: musterpb.Publisher_Publish_FullMethodName, greeting: spec.encode(),
		// A publisher makes calls only while it competes, and is slow without the stream.
		busyCalls: 2, failurePause: 500 * time.Millisecond,
		// A member that keeps refusing or stalling is tried less and less often.
		maxDoublings: 6,
		// Members would compete for the topic as its publishers do.
		oneMember: true,
	}}
}

// Publish asks the member to append the messages and to write the receipt with the given ID and
// lease. It returns the number of the last message, and a revision that is not before the receipt's.
// Its errors are those of [Client.Do].
func (c *Client) Publish(ctx context.Context, id string, lease int64, messages [][]byte) (seq, rev int64, err error) {
	request := Request{Kind: Publish, ID: id, Lease: lease}
	for _, m := range messages {
		request.Value = appendField(request.Value, m)
	}
	r, err := c.Do(ctx, request)
	if err != nil {
		return 0, 0, err
	}
	if seq, err = strconv.ParseInt(string(r.Value), 10, 64); err != nil || seq <= 0 {
		return 0, 0, errNoReply
	}
	return seq, r.Rev, nil
}

// splitMessages decodes the value of a Publish request. It returns nil if that is invalid.
func splitMessages(b []byte) (messages [][]byte) {
	var f [1][]byte
	for size := 0; len(b) > 0; messages = append(messages, f[0]) {
		var ok bool
		b, ok = next(b, nil, f[:])
		if size += len(f[0]); !ok || size > MaxMessageBytes || len(messages) == MaxMessages {
			return nil
		}
	}
	return messages
}

// A Publisher publishes messages to a topic, and writes the receipt together with them. It returns
// the number of the last message, or [ErrDeclined] if other writers keep winning.
//
// A *Publisher is the internal option of topic.New, which stores the new topic's Publisher there.
type Publisher func(ctx context.Context, receipt *Receipt, values [][]byte) (int64, error)

// A Receipt is the key that records a publication that a member makes for a client.
type Receipt struct {
	ID    string
	Lease int64
	// Rev is set by the Publisher, to the revision of the write or a later one.
	Rev int64
}

// topicService serves the streams of topics.
type topicService struct{ *server }

// Publish serves a topic's stream until it ends.
func (s topicService) Publish(conn musterpb.Publisher_PublishServer) error {
	return s.serve(conn, func(greeting []byte) (target, bool) {
		spec, ok := ParseTopicSpec(greeting)
		return target{
			prefix: spec.Prefix, probe: sdk.OpGet(spec.Prefix+"tail", sdk.WithCountOnly()), isTopic: true,
			start: func(store *sdk.Client) executor { return &topicGroup{s.Topic(store, spec)} },
		}, ok
	})
}

// dominates reports whether g has at least four fifths of the streams for its topic. Only such a
// group is served. Groups cannot share transactions, so they would compete as their clients do, and
// the inbox is then faster.
func (s *server) dominates(g *sharedExecutor) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return 5*g.streams >= 4*s.perPrefix[g.prefix]
}

// topicGroup executes the requests of one caller for one TopicSpec. Its Publisher combines them.
type topicGroup struct{ publish Publisher }

// add blocks until it has answered c.
func (g *topicGroup) add(c *call) {
	if declineIfUnreachable(c) {
		return
	}

	receipt := &Receipt{ID: c.ID, Lease: c.Lease}
	seq, err := g.publish(clientinfo.WithCaller(c.peer.ctx, g), receipt, splitMessages(c.Value))
	switch {
	case err == nil:
		c.answer(executed, Result{Rev: receipt.Rev, Value: strconv.AppendInt(nil, seq, 10)})
	case errors.Is(err, sdk.ErrUnknownOutcome):
		c.answer(unknown, Result{})
	case errors.Is(err, sdk.ErrLeaseNotFound):
		c.answer(declined, Result{})
	default:
		c.answer(refused, Result{})
	}
}

func (*topicGroup) close() {}
