package topic

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/option"
	"github.com/musterhq/muster/internal/protocol/sequence"
	"github.com/musterhq/muster/recipes/internal/expiry"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrAhead reports that a cursor is ahead of the store, for example after a restore.
	ErrAhead = errors.New("topic: cursor is ahead of the topic's last message")
	// ErrTooMany reports a Publish of more than 100 messages.
	ErrTooMany = errors.New("topic: too many messages at once")
	// ErrNoTopic reports an attempt to trim a topic that does not exist, or to move its cursors.
	ErrNoTopic = errors.New("no such topic")
	// ErrNoCursor reports an attempt to change a cursor that does not exist.
	ErrNoCursor = errors.New("no such cursor")
	// ErrPosition reports that a cursor cannot be moved to the given message.
	ErrPosition = errors.New("cannot move the cursor")
)

// An Option configures a Topic. Each publisher applies its own limits when it publishes.
// Subscribers need none.
type Option option.Of[Topic, struct{}]

// WithMaxCount keeps the last n messages.
func WithMaxCount(n int64) Option {
	return option.New[Option](func(t *Topic) { t.maxCount = n })
}

// WithMaxBytes limits the total size of the retained messages to n bytes. Trimming may remove up to
// n/8 bytes more than necessary.
func WithMaxBytes(n int64) Option {
	return option.New[Option](func(t *Topic) { t.maxBytes = n })
}

// WithMaxAge keeps messages for d by the server's clock, and up to a tenth longer.
func WithMaxAge(d time.Duration) Option {
	return option.New[Option](func(t *Topic) { t.maxAge = d })
}

// A Topic is a named sequence of messages. It uses these keys:
//
//	NAME/log/SEQ-NONCE   a message
//	NAME/tail            the last sequence number and the state of trimming
//	NAME/cursors/CURSOR  a subscriber's position, SEQ REVISION, and any move or failure
//	NAME/turns/CURSOR/   the wait queue of the cursor's callers of Consume
//	NAME/fence           empty; a publisher writes it to end a request whose response was lost
type Topic struct {
	client *sdk.Client
	prefix string // the topic's name, followed by a slash
	leases *expiry.Leases

	maxCount, maxBytes int64
	maxAge             time.Duration

	mu struct {
		sync.Mutex
		queue     []*call // the calls of Publish that wait for an attempt
		hasWriter bool
	}
	saved savedValues

	// Only the writer uses the fields below; see combine.go.
	last          int64 // the last message that this Topic has published
	groupHalvings int   // how many times the size of a group was halved after a rejection

	stream      *stream // nil unless one is idle, or has been
	position    position
	hasRivals   bool      // someone else has published between this Topic's last two appends
	unsupported time.Time // when the store said that it cannot append; zero if it should be asked

	// The state of conditional writes.
	tail tail   // the end of the log, as last seen
	mod  int64  // mod revision of the key that stores the field tail
	raw  []byte // the field tail as it is stored, or nil if it is not in the store
	seen int64  // the store's revision in the last response

	created     int64  // create revision of the tail's key, as last read
	tailHistory string // history ID of that read
	foreign     int64  // the last message that may be another publisher's
	survey      survey
}

// New returns the topic with the given name. It sends no request. A trailing slash in name is
// ignored.
func New(c *sdk.Client, name string, opts ...Option) *Topic {
	t := &Topic{client: c, prefix: strings.TrimSuffix(name, "/") + "/", leases: expiry.New(c)}
	option.Apply(t, opts)
	return t
}

func (t *Topic) describe(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("topic %s: %w", strings.TrimSuffix(t.prefix, "/"), err)
}

// A Message is a published value. If Missed is not 0, it is instead a notice that messages were
// missed.
type Message struct {
	// Seq is the sequence number, starting at 1.
	Seq int64
	// Revision is the store's revision at which the message was published.
	Revision int64
	Value    []byte
	// Missed is the number of messages that were trimmed before they could be delivered. Seq is
	// then the sequence number of the last of them. Missed is -1 if the number is unknown, as after
	// a restore of the store.
	Missed int64
	// History is the history ID that Seq and Revision belong to; see [sdk.Client.History]. A
	// program that stores Seq and Revision for [FromMessage] should store History too.
	History string
	// Epoch identifies the cursor's last [Topic.Seek] before the delivery, so that [Topic.Save] can
	// tell whether another has followed. [FromMessage] passes it on. Otherwise it is 0 if the
	// subscription has no cursor.
	Epoch int64
}

// log returns the key of the message with sequence number seq, without the nonce at its end.
func (t *Topic) log(seq int64) string { return string(sequence.AppendBound(nil, t.prefix, seq)) }

// key returns the key of a message. The nonce lets a publisher recognize its own message.
func (t *Topic) key(seq int64, nonce uint32) string {
	return string(sequence.AppendKey(nil, t.prefix, seq, nonce))
}

func (t *Topic) logPrefix() string { return sequence.LogPrefix(t.prefix) }

func (t *Topic) parseMessage(kv sdk.KV) (Message, error) {
	m := Message{Revision: kv.CreateRevision, Value: kv.Value}
	if _, err := fmt.Sscanf(strings.TrimPrefix(kv.Key, t.logPrefix()), "%16x-", &m.Seq); err != nil {
		return m, fmt.Errorf("%w: %q is not a message: %w", waitqueue.ErrUnrelated, kv.Key, err)
	}
	return m, nil
}
