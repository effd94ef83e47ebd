package topic

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/recipes/internal/expiry"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrAhead: a cursor is ahead of the topic.
	ErrAhead = errors.New("topic: cursor is ahead of the topic")
	// ErrTooMany: more than 100 messages at once.
	ErrTooMany = errors.New("topic: too many messages at once")
)

// Option changes a Topic. All publishers of a topic should name the same ones; subscribers need none.
type Option struct{ apply func(*Topic) }

// WithMaxCount keeps the last n messages.
func WithMaxCount(n int64) Option { return Option{func(t *Topic) { t.maxCount = n }} }

// WithMaxBytes keeps the last messages of no more than n bytes together, and of no fewer than 7/8 of that.
func WithMaxBytes(n int64) Option { return Option{func(t *Topic) { t.maxBytes = n }} }

// WithMaxAge keeps messages for d by the server's clock, and up to a tenth longer.
func WithMaxAge(d time.Duration) Option { return Option{func(t *Topic) { t.maxAge = d }} }

// Topic is a sequence of messages by name. In the store there are
//
//	NAME/log/SEQ-NONCE   a message; its value is the key's
//	NAME/tail            the last number, and what trimming needs to know
//	NAME/cursors/CURSOR  how far a subscriber is: SEQ REVISION
//	NAME/inbox/ID        messages of a competing publisher that have no numbers yet
//	NAME/receipts/ID     for a moment, the number that they were given
type Topic struct {
	client *sdk.Client
	prefix string // NAME/
	leases *expiry.Leases

	maxCount, maxBytes int64
	maxAge             time.Duration

	turn chan struct{} // held by who publishes; it guards what follows
	tail tail          // as last seen
	mod  int64         // its revision
	raw  []byte        // its stored form, or nil if there is no tail
	seen int64         // the store's revision in the last response

	halvings int       // how often a member has refused a round as too large
	crowded  time.Time // when another publisher was last met
	lease    int64     // for the inbox; 0 if there is none
	granted  time.Time
}

// New names a topic; nothing is sent yet. A slash at the end of name makes no difference.
func New(c *sdk.Client, name string, opts ...Option) *Topic {
	t := &Topic{client: c, prefix: strings.TrimSuffix(name, "/") + "/", leases: expiry.New(c), turn: make(chan struct{}, 1)}
	for _, o := range opts {
		o.apply(t)
	}
	return t
}

func (t *Topic) describe(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("topic %s: %w", strings.TrimSuffix(t.prefix, "/"), err)
}

// Message is what was published, or a gap.
type Message struct {
	// Seq counts a topic's messages from 1.
	Seq int64
	// Revision is that of the store when it was published.
	Revision int64
	Value    []byte
	// Missed is not 0 if this is a gap: so many messages, the last of them Seq, were trimmed before they could be
	// delivered. It is -1 if the number is unknown, as after a restore of the store.
	Missed int64
	// History identifies the history of the store that Seq and Revision belong to; see
	// [sdk.Client.History]. A program that stores them for [FromMessage] should store it too.
	History string
}

// Save stores how far a subscriber is, for FromCursor. It ignores a message from before a restore of
// the store, because the restored cursor matches the restored messages.
func (t *Topic) Save(ctx context.Context, cursor string, m Message) error {
	if t.isForeign(m.History) {
		return nil
	}
	_, _, err := outcome.Do(ctx, func() (sdk.PutResult, error) {
		return t.client.Put(ctx, t.cursor(cursor), fmt.Appendf(nil, "%d %d", m.Seq, m.Revision))
	})
	if err == nil && t.isForeign(m.History) {
		// The write itself revealed the restore. Without a cursor the next start misses nothing.
		_, _, err = outcome.Do(ctx, func() (sdk.DeleteResult, error) { return t.client.Delete(ctx, t.cursor(cursor)) })
	}
	return t.describe(err)
}

func (t *Topic) cursor(name string) string { return t.prefix + "cursors/" + name }

// log is the key of a message without its nonce, and where those from seq on begin.
func (t *Topic) log(seq int64) string { return fmt.Sprintf("%slog/%016x", t.prefix, seq) }

// key is the key of a message. The nonce tells one's own message from another's in the same place.
func (t *Topic) key(seq int64, nonce uint32) string { return fmt.Sprintf("%s-%08x", t.log(seq), nonce) }

// all is what the keys of messages begin with.
func (t *Topic) all() string { return t.prefix + "log/" }

// message is a key of the log.
func (t *Topic) message(kv sdk.KV) (Message, error) {
	m := Message{Revision: kv.CreateRevision, Value: kv.Value}
	if _, err := fmt.Sscanf(strings.TrimPrefix(kv.Key, t.all()), "%16x-", &m.Seq); err != nil {
		return m, fmt.Errorf("key %q is no message: %w", kv.Key, err)
	}
	return m, nil
}
