package queue

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/sdk"
)

// What a queue keeps under NAME/; the package comment says what each is.
const (
	items   = "items/"
	ready   = "ready/"
	held    = "held/"
	marks   = "marks/"
	present = "present/" // the consumers that have renewed their short lease
	dead    = "dead/"
	dedup   = "dedup/"
	waiting = "waiting/" // the seats of those who found nothing
	keepers = "keepers/" // the line of consumers, of whom the first keeps house
	last    = "last"     // written by whoever puts into a bounded queue, so that two can't take the last place
)

// The kinds of marks: an item is held for work, or for some time.
const (
	working = "work/"
	delayed = "time/"
)

// at is the name of a key: what it is, and of which item or mark.
func (q *Queue) at(parts ...string) string { return q.prefix + strings.Join(parts, "") }

// handed stands before and after the seat in the last part of a key: held/MARK/+SEAT+ID was handed to who waited there, and
// held/MARK/ID claimed. Only the former is news to the consumer.
const handed = "+"

// standby begins the name of a seat whose consumer may have died. An item that is handed over there
// is only an offer, held/MARK/+?SEAT+ID, which the consumer accepts by renaming it to
// held/MARK/=SEAT+ID. In strict order the name is held/MARK/@REVISION+ID, with the revision of the
// offer, which remains the item's token. The member names the claims that it makes like accepted offers.
const (
	standby    = "?"
	accepted   = "="
	acceptedAt = "@"
)

// offers returns the prefix of the items that are offered to a consumer.
func (q *Queue) offers(mark string) string { return q.at(held, mark, "/", handed, standby) }

// markOf returns the mark of a key under held/.
func (q *Queue) markOf(key string) string {
	return strings.TrimSuffix(strings.TrimPrefix(dir(key), q.at(held)), "/")
}

// limitTag precedes the consumer's limit of attempts at the end of its mark. The limit thus applies
// to its claims no matter which client returns them. The marks of earlier releases have none.
const limitTag = "-max"

// limitOf returns the limit of attempts for the claims under a mark.
func (q *Queue) limitOf(mark string) int {
	_, tag, _ := strings.Cut(mark, limitTag)
	if n, err := strconv.Atoi(tag); err == nil {
		return n
	}
	return q.maxAttempts
}

// knowsLimit reports whether a client that is not a consumer can tell where the items under a mark
// go next. If it cannot, it leaves them to a consumer and counts them as ready.
func (q *Queue) knowsLimit(mark string) bool {
	return q.hasMaxAttempts || !strings.HasPrefix(mark, working) || strings.Contains(mark, limitTag)
}

// anyMark selects all marks. Consumers use it: their own limit applies where a mark has none.
func anyMark(string) bool { return true }

// base is the ID that a key ends with.
func base(key string) string { return key[strings.LastIndexAny(key, "/"+handed)+1:] }

// dir is what a key begins with, up to its last slash.
func dir(key string) string { return key[:strings.LastIndexByte(key, '/')+1] }

// priorityLen is the length of an ID's first part.
const priorityLen = 2

// newID makes the n-th ID of a Put. IDs sort by priority, the highest first, then by the revision that the store had
// before the Put.
func newID(priority int8, rev int64, nonce uint64, n int) string {
	return fmt.Sprintf("%02x-%013x-%010x%02x", math.MaxInt8-int(priority), rev, nonce&(1<<40-1), n)
}

// nearLen is how long a value may be to move with its item's place, which spares consumers a read. Others stay under items/.
const nearLen = 1 << 10

// state is the value of an item's place: how often it was claimed, when it was put by its producer's clock, why it was last
// given back, and the item's own value unless that is long. In the store it is '1 ATTEMPTS MILLISECONDS "REASON" VALUE', where
// 1 is the version.
type state struct {
	attempts int
	put      time.Time
	reason   string
	value    []byte
	far      bool // the value is under items/
}

func (s state) encode() []byte {
	b := append(make([]byte, 0, 32+len(s.reason)+len(s.value)), "1 "...)
	b = append(strconv.AppendInt(b, int64(s.attempts), 10), ' ')
	b = append(strconv.AppendInt(b, s.put.UnixMilli(), 10), ' ')
	b = strconv.AppendQuote(b, s.reason)
	if s.far {
		return b
	}
	return append(append(b, ' '), s.value...)
}

func decode(kv sdk.KV) (s state, err error) {
	f := strings.SplitN(string(kv.Value), " ", 4)
	if len(f) != 4 || f[0] != "1" {
		return s, fmt.Errorf("queue: key %q holds %q, which this version can't read", kv.Key, kv.Value)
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
		return s, fmt.Errorf("queue: key %q: %w", kv.Key, err)
	}
	s.put = time.UnixMilli(ms)
	if s.far = len(quoted) == len(f[3]); !s.far {
		s.value = kv.Value[len(kv.Value)-len(f[3])+len(quoted)+1:]
	}
	return s, nil
}
