package keysync

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/protocol/cursorvalue"
	stored "github.com/musterhq/muster/internal/protocol/sequence"
	"github.com/musterhq/muster/sdk"
)

// Topics and counters hand out numbers, which must not repeat. See packages recipes/topic and
// recipes/counter for their keys.

const tailName = stored.TailName

var tailValue = lazyregexp.New(`^\{"seq":\d+,"bytes":\d+,"cut":\d+[,}]`)

// A tail is the end of a topic's log.
type tail struct {
	Seq int64 `json:"seq"` // the number of the last message
	Cut int64 `json:"cut"` // the number of the first message that is not trimmed
}

func parseTail(value []byte) (t tail, ok bool) {
	ok = tailValue.Match(value) && json.Unmarshal(value, &t) == nil
	return t, ok
}

// sequenceNumber returns the number in a value that may be a topic's tail or a counter.
func sequenceNumber(value []byte) (int64, bool) {
	if t, ok := parseTail(value); ok {
		return t.Seq, true
	}
	const maxDigits = 20
	value = bytes.TrimSpace(value)
	n, err := strconv.ParseInt(string(value[:min(len(value), maxDigits+1)]), 10, 64)
	return n, err == nil
}

// mayHaveRestarted reports whether a key may be a tail or a counter that was deleted after the
// revision since, and created again. If since is 0, only a tail is worth reading the history for.
func mayHaveRestarted(wanted, now *entry, since int64) bool {
	if wanted == nil || now == nil || now.created <= since {
		return false
	}
	_, isNumber := sequenceNumber(wanted.value)
	return isNumber && since != 0 || tailValue.Match(wanted.value)
}

// isBehind reports whether the value of a tail or a counter must be raised to wanted.
func isBehind(value, wanted []byte) bool {
	have, valid := sequenceNumber(value)
	want, ok := sequenceNumber(wanted)
	return ok && (!valid || have < want)
}

// parseMessageKey returns the prefix of a message's topic, and the message's sequence number.
func parseMessageKey(key string) (topic string, seq int64, ok bool) {
	topic = key[:strings.LastIndex(key, "/"+stored.LogName)+1]
	if seq, _, ok = stored.ParseKey(topic, key); !ok || topic == "" {
		return "", 0, false
	}
	return topic, seq, true
}

// topicOf returns the prefix of the topic that a key may belong to.
func topicOf(key string, value []byte) (string, bool) {
	if topic, _, ok := parseMessageKey(key); ok {
		return topic, true
	}
	if strings.HasSuffix(key, "/"+tailName) && tailValue.Match(value) {
		return strings.TrimSuffix(key, tailName), true
	}
	// Without its fence, a topic could execute a request that a publisher has given up and repeated.
	if strings.HasSuffix(key, "/"+stored.FenceName) && len(value) == 0 {
		return strings.TrimSuffix(key, stored.FenceName), true
	}
	i := strings.LastIndex(key, "/cursors/")
	return key[:i+1], i >= 0 && cursorvalue.Matches(value)
}

// raiseSequences keeps the changes that raise a number. If a tail or a counter was deleted after
// the wanted state, it gets the highest number that it had, which only the history shows.
func (k *protector) raiseSequences(ctx context.Context) error {
	deleted := map[string]*Change{}
	for key, c := range k.sequences {
		if c.Action == Create || c.Action == Update && c.created > k.since {
			deleted[key] = c
		}
	}
	if err := k.raiseToLastValues(ctx, deleted); err != nil {
		return err
	}
	for _, c := range k.sequences {
		if c.Action == Create || isBehind(c.Old, c.New) {
			c.skip = "" // a later change is no reason to reuse numbers
		} else if c.skip == "" {
			c.skip = InUse
		}
	}
	return nil
}

func (k *protector) raiseToLastValues(ctx context.Context, changes map[string]*Change) error {
	if len(changes) == 0 {
		return nil
	}
	deletions := map[string][]int64{}
	complete, err := k.eachDeletion(ctx, k.plan.Prefix, k.since, k.plan.Revision, func(key string, rev int64) {
		if changes[key] != nil {
			deletions[key] = append(deletions[key], rev)
		}
	})
	if err != nil {
		return err
	}
	unknown := Warning{Kind: NumbersUnknown}
	for _, key := range slices.Sorted(maps.Keys(changes)) {
		c, known := changes[key], complete
		for _, rev := range deletions[key] {
			err := k.scan(ctx, rev-1, []byte(key), nil, func(kv *mvccpb.KeyValue) bool {
				if isBehind(c.New, kv.Value) {
					c.New = kv.Value
				}
				return true
			})
			if errors.Is(err, sdk.ErrCompacted) {
				known = false
			} else if err != nil {
				return err
			}
		}
		if !known {
			unknown.add(key)
		}
	}
	if unknown.Count > 0 {
		k.plan.Warnings = append(k.plan.Warnings, unknown)
	}
	return nil
}

func (k *protector) restoreTopics(ctx context.Context) error {
	for topic, changes := range k.topics {
		if err := k.restoreTopic(ctx, topic, changes); err != nil {
			return err
		}
	}
	return nil
}

// restoreTopic keeps the changes that bring back missing cursors, and missing messages that were
// not trimmed and whose numbers are free.
func (k *protector) restoreTopic(ctx context.Context, topic string, changes []*Change) error {
	var end tail
	taken := map[int64]bool{}
	// The plan's prefix may cover only a part of the topic.
	err := k.scan(ctx, k.plan.Revision, []byte(topic+"log/"), []byte(topic+tailName+"\x00"), func(kv *mvccpb.KeyValue) bool {
		if of, seq, ok := parseMessageKey(string(kv.Key)); ok && of == topic {
			taken[seq] = true
		} else if string(kv.Key) == topic+tailName {
			end, _ = parseTail(kv.Value)
		}
		return true
	})
	if err != nil {
		return err
	}
	if c := k.sequences[topic+tailName]; c != nil && c.skip == "" {
		end, _ = parseTail(c.New)
	}
	for _, c := range changes {
		_, seq, isMessage := parseMessageKey(c.Key)
		switch {
		case c.kind == sequence, c.skip != "":
		case !isMessage && end.Seq == 0: // it only looks like a cursor or a fence
		case c.Action == Create && c.Key == topic+stored.FenceName:
			c.skip = Expired // a new tail ends earlier requests too, and a quota may have no room for both
		case !isMessage:
			c.onlyIfMissing(record)
		case c.Action != Create:
			c.skip = InUse
		case seq < end.Cut:
			c.skip = Expired
		case seq > end.Seq:
			c.skip = Partial
		case taken[seq]:
			c.skip = NumberTaken
		default:
			c.kind, taken[seq] = message, true
		}
	}
	return nil
}
