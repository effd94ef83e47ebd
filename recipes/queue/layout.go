package queue

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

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
func limitOf(marker string) int {
	_, tag, _ := strings.Cut(marker, limitTag)
	limit, _ := strconv.Atoi(tag)
	return limit
}

// needsNoConsumer is a filter that accepts the moves that any client may make. Only a consumer
// spreads items, because others, such as ctl, may not know that the order is strict.
func needsNoConsumer(m move) bool { return !m.spread }

// anyMove is a filter that accepts every move. Only consumers may use it.
func anyMove(move) bool { return true }

// base returns the item ID at the end of key.
func base(key string) string { return key[strings.LastIndexAny(key, "/"+handed)+1:] }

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

// state is the value of an item's key under ready/, held/ or dead/. It is encoded as:
//
//   - 1 ATTEMPTS MILLISECONDS "REASON" VALUE
//
// The leading 1 is the format version. MILLISECONDS is the time of the put, by the producer's
// clock. REASON describes the last failure. VALUE is omitted if it is long.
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
	b := append(make([]byte, 0, 32+len(s.reason)+len(s.value)), "1 "...)
	b = append(strconv.AppendInt(b, int64(s.attempts), 10), ' ')
	b = append(strconv.AppendInt(b, s.put.UnixMilli(), 10), ' ')
	b = strconv.AppendQuote(b, s.storedReason())
	if s.external {
		return b
	}
	return append(append(b, ' '), s.value...)
}

func decode(kv sdk.KV) (s state, err error) {
	f := strings.SplitN(string(kv.Value), " ", 4)
	if version, err := strconv.Atoi(f[0]); err == nil && version > 1 && len(f) > 1 {
		return s, fmt.Errorf("key %q holds %q, which is in a newer format that this release cannot read", kv.Key, kv.Value)
	}
	if len(f) != 4 || f[0] != "1" {
		return s, fmt.Errorf("%w: %q holds %q, which is not a queue item; "+
			"use another name for the queue, or for whatever wrote that key", waitqueue.ErrUnrelated, kv.Key, kv.Value)
	}
	ms, err := strconv.ParseInt(f[2], 10, 64)
	if err == nil {
		s.attempts, err = strconv.Atoi(f[1])
	}
	var quoted string
	if err == nil {
		quoted, err = strconv.QuotedPrefix(f[3])
	}
	if err == nil {
		s.reason, err = strconv.Unquote(quoted)
	}
	if err != nil {
		return s, fmt.Errorf("%w: %q: %w", waitqueue.ErrUnrelated, kv.Key, err)
	}
	s.put = time.UnixMilli(ms)
	s.reason, s.losses = parseReason(s.reason)
	if s.external = len(quoted) == len(f[3]); !s.external {
		s.value = kv.Value[len(kv.Value)-len(f[3])+len(quoted)+1:]
	}
	return s, nil
}
