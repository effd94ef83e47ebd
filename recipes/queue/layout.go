package queue

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/client/queueitem"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// The keys and prefixes under NAME/. The package comment describes them.
const (
	items       = "items/"
	ready       = "ready/"
	held        = "held/"
	marks       = "marks/"
	present     = "present/" // one key for each consumer whose presence lease is alive
	dead        = "dead/"
	dedup       = "dedup/"
	waiting     = "waiting/" // one key for each wait slot, in which a consumer awaits an item
	dispatchers = "keepers/" // the keys of the election that chooses the dispatcher
	// Each put into a bounded queue rewrites this key, which serializes the puts.
	last = "last"
	// These are under marks/, which every consumer may read and the dispatcher watches.
	paused    = queueitem.PauseKey
	withdrawn = queueitem.Withdrawn
)

// Prefixes of the two kinds of lease marker. A working marker holds the items that a consumer has
// claimed. A delayed marker holds items until their delay ends.
const (
	working = "work/"
	delayed = "time/"
)

func (q *Queue) key(parts ...string) string { return q.prefix + strings.Join(parts, "") }

// handed is the separator around SLOT in the key held/MARKER/+SLOT+ID. An item has such a key if it
// was assigned to a wait slot. If the consumer claimed the item directly, the key is
// held/MARKER/ID. The separator lets a consumer watch only its assigned items.
const handed = "+"

// These prefixes appear in the keys of offers and claims.
//
// standby marks a wait slot whose consumer may have died. An item assigned to such a slot is only
// an offer, and has the key held/MARKER/+?SLOT+ID.
//
// The consumer accepts the offer by renaming the key to held/MARKER/=SLOT+ID. With strict ordering,
// the new key is held/MARKER/@REVISION+ID instead, so that the offer's revision remains the item's
// token. When a member claims an item for a consumer, it writes the same key as for an accepted
// offer.
const (
	standby    = "?"
	accepted   = "="
	acceptedAt = "@"
)

// offers returns the prefix of the items that are offered to a consumer.
func (q *Queue) offers(marker string) string { return q.key(held, marker, "/", handed, standby) }

func isOffer(key string) bool { return strings.HasPrefix(key[len(dir(key)):], handed+standby) }

func (q *Queue) markerOf(key string) string {
	return strings.TrimSuffix(dir(key)[len(q.prefix)+len(held):], "/")
}

// limitTag precedes the attempt limit at the end of a consumer's marker name. Because the name
// holds the limit, any client that requeues the consumer's claims can apply it.
const limitTag = "-max"

// limitOf returns the attempt limit in a marker's name. Claims that an early release stored have
// none, so they become ready again, and the next consumer's limit applies.
func limitOf(marker string) int { return queueitem.LimitOf(marker) }

// needsNoConsumer is a filter that accepts the moves that any client may make. Only a consumer
// spreads items, because others, such as ctl, may not know that the order is strict.
func needsNoConsumer(m move) bool { return !m.spread }

// anyMove is a filter that accepts every move. Only consumers may use it.
func anyMove(move) bool { return true }

// base returns the item ID at the end of key.
func base(key string) string { return queueitem.IDOf(key) }

func dir(key string) string { return key[:strings.LastIndexByte(key, '/')+1] }

// priorityLen is the length of the priority at the start of an item ID.
const priorityLen = 2

// newID returns the ID of the n-th item that one Put call adds. IDs sort by descending priority,
// and then by the revision that the store had before the Put.
func newID(priority int8, rev int64, nonce uint64, n int) string {
	return fmt.Sprintf("%02x-%013x-%010x%02x", math.MaxInt8-int(priority), rev, nonce&(1<<40-1), n)
}

// maxInlineLen is the length of the longest value that is stored together with an item's state.
// Storing it there saves consumers a read. Longer values stay under items/.
const maxInlineLen = 1 << 10

// state is an item's [queueitem.Record], with the number of losses taken out of its reason.
type state struct {
	attempts int
	put      time.Time
	reason   string
	losses   int // the latest attempts that all lost their worker; see [state.storedReason]
	value    []byte
	external bool // the value is under items/
}

// maxReason is the length to which a reason is shortened.
const maxReason = 1 << 10

func (s *state) shortenReason() { s.reason = s.reason[:min(len(s.reason), maxReason)] }

// beginAttempt updates the state for a claim. A claim's request holds the states of many items, so
// it has no room for long reasons. If the attempt fails, the reason is replaced anyway.
func (s *state) beginAttempt() {
	s.attempts++
	s.shortenReason()
}

func (s state) encode() []byte {
	return queueitem.Record{
		Attempts: s.attempts, Put: s.put, Reason: s.storedReason(), Value: s.value, External: s.external,
	}.Encode()
}

func decode(kv sdk.KV) (s state, err error) {
	r, err := queueitem.Decode(kv.Value)
	switch {
	case errors.Is(err, queueitem.ErrNewerFormat):
		return s, fmt.Errorf("key %q holds %q, which is in %w", kv.Key, kv.Value, err)
	case err != nil:
		return s, fmt.Errorf("%w: %q holds %q, which is %w; "+
			"use another name for the queue, or for whatever wrote that key",
			waitqueue.ErrUnrelated, kv.Key, kv.Value, err)
	}

	s = state{attempts: r.Attempts, put: r.Put, value: r.Value, external: r.External}
	s.reason, s.losses = parseReason(r.Reason)
	return s, nil
}
