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
	present     = "present/" // one key for each consumer whose short lease is alive
	dead        = "dead/"
	dedup       = "dedup/"
	waiting     = "waiting/" // wait slots
	dispatchers = "keepers/" // the election of the dispatcher
	last        = "last"     // serializes puts into a bounded queue
)

// The kinds of lease markers: for a consumer's claims and for a delay.
const (
	working = "work/"
	delayed = "time/"
)

func (q *Queue) key(parts ...string) string { return q.prefix + strings.Join(parts, "") }

// handed is the separator before and after SLOT in held/MARKER/+SLOT+ID, the key of an item that
// was assigned to a wait slot. The key of a direct claim is held/MARKER/ID. The consumer watches
// only the keys of assigned items.
const handed = "+"

// standby is the prefix of a wait slot whose consumer may have died. An item assigned to such a
// slot is only an offer, with the key held/MARKER/+?SLOT+ID. The consumer accepts the offer by
// renaming the key to held/MARKER/=SLOT+ID. With strict ordering the new key is
// held/MARKER/@REVISION+ID, so that the offer's revision remains the item's token. Claims that a
// member writes for a consumer have the same form as accepted offers.
const (
	standby    = "?"
	accepted   = "="
	acceptedAt = "@"
)

// offers returns the prefix of the items that are offered to a consumer.
func (q *Queue) offers(marker string) string { return q.key(held, marker, "/", handed, standby) }

func (q *Queue) markerOf(key string) string {
	return strings.TrimSuffix(strings.TrimPrefix(dir(key), q.key(held)), "/")
}

// limitTag is part of the name of a consumer's marker, which ends in limitTag and the consumer's
// attempt limit. Any client that requeues the consumer's claims can therefore apply that limit.
// Markers from earlier releases have no tag.
const limitTag = "-max"

func (q *Queue) limitOf(marker string) int {
	_, tag, _ := strings.Cut(marker, limitTag)
	if n, err := strconv.Atoi(tag); err == nil {
		return n
	}
	return q.maxAttempts
}

// knowsLimit reports whether the attempt limit for the items under a marker is known. If it is not,
// a client that is not a consumer cannot tell whether the items are dead letters. It then counts
// them as ready and leaves them for a consumer to move.
func (q *Queue) knowsLimit(marker string) bool {
	return q.hasMaxAttempts || !strings.HasPrefix(marker, working) || strings.Contains(marker, limitTag)
}

// anyMarker selects all markers. Consumers can use it, because they apply their own attempt limit
// if a marker's name contains no limit.
func anyMarker(string) bool { return true }

// base returns the item ID at the end of key.
func base(key string) string { return key[strings.LastIndexAny(key, "/"+handed)+1:] }

func dir(key string) string { return key[:strings.LastIndexByte(key, '/')+1] }

// priorityLen is the length of the priority at the start of an item ID.
const priorityLen = 2

// newID returns the n-th ID of a Put. IDs sort by descending priority, then by the store's revision
// before the Put.
func newID(priority int8, rev int64, nonce uint64, n int) string {
	return fmt.Sprintf("%02x-%013x-%010x%02x", math.MaxInt8-int(priority), rev, nonce&(1<<40-1), n)
}

// maxInlineLen is the longest value that is stored in an item's state, which saves consumers a
// read. Longer values stay under items/.
const maxInlineLen = 1 << 10

// state is the value of an item's key under ready/, held/ or dead/. Its encoding is '1 ATTEMPTS
// MILLISECONDS "REASON" VALUE', where 1 is the version, MILLISECONDS is the put time by the
// producer's clock, and REASON is the last failure. A long VALUE is omitted.
type state struct {
	attempts int
	put      time.Time
	reason   string
	value    []byte
	external bool // the value is under items/
}

func (s state) encode() []byte {
	b := append(make([]byte, 0, 32+len(s.reason)+len(s.value)), "1 "...)
	b = append(strconv.AppendInt(b, int64(s.attempts), 10), ' ')
	b = append(strconv.AppendInt(b, s.put.UnixMilli(), 10), ' ')
	b = strconv.AppendQuote(b, s.reason)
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
		return s, fmt.Errorf("%w: %q holds %q, which is not a queue item; delete it", waitqueue.ErrUnrelated, kv.Key, kv.Value)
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
	if s.external = len(quoted) == len(f[3]); !s.external {
		s.value = kv.Value[len(kv.Value)-len(f[3])+len(quoted)+1:]
	}
	return s, nil
}
