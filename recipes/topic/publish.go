package topic

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/musterhq/muster/recipes/internal/settle"
	"github.com/musterhq/muster/sdk"
)

// maxBatch is how many messages are published at once: members take 128 operations in a transaction unless set otherwise.
const maxBatch = 100

// tail is the end of the log. Whoever publishes moves it on, so that there is one order.
type tail struct {
	Seq int64 `json:"seq"`
	// Bytes is how many were ever published.
	Bytes int64 `json:"bytes"`
	// Cut is the first message that trimming by count and bytes has left.
	Cut int64 `json:"cut"`
	// Marks are messages here and there with the bytes published before them, so that trimming by bytes needs no reading.
	Marks []mark `json:"marks,omitempty"`
}

type mark struct {
	Seq   int64 `json:"seq"`
	Bytes int64 `json:"bytes"`
}

func parse(kv sdk.KV) (l tail, err error) {
	if err := json.Unmarshal(kv.Value, &l); err != nil {
		return l, fmt.Errorf("key %q holds %q: %w", kv.Key, kv.Value, err)
	}
	return l, nil
}

// marksPerBound is how many marks lie within the bound of bytes.
const marksPerBound = 8

// add gives the tail after so many messages and bytes more.
func (l tail) add(n, size, maxCount, maxBytes int64) tail {
	first := l.Seq + 1
	next := tail{Seq: l.Seq + n, Bytes: l.Bytes + size, Cut: max(l.Cut, 1)}
	if maxCount > 0 {
		next.Cut = max(next.Cut, next.Seq-maxCount+1)
	}
	if maxBytes > 0 {
		marks := l.Marks
		if last := len(marks) - 1; last < 0 || l.Bytes-marks[last].Bytes >= maxBytes/marksPerBound || next.Bytes-marks[last].Bytes > maxBytes {
			marks = append(marks[:len(marks):len(marks)], mark{first, l.Bytes})
		}
		for len(marks) > 1 && next.Bytes-marks[0].Bytes > maxBytes {
			marks = marks[1:]
		}
		next.Cut, next.Marks = max(next.Cut, marks[0].Seq), marks
	}
	next.Cut = min(next.Cut, first) // what is being published stays
	return next
}

// Publish appends messages, all or none, and returns the number of the last.
func (t *Topic) Publish(ctx context.Context, values ...[]byte) (int64, error) {
	if len(values) > maxBatch {
		return 0, t.describe(fmt.Errorf("%w: %d; publish %d at most", ErrTooMany, len(values), maxBatch))
	}
	select {
	case t.turn <- struct{}{}:
		defer func() { <-t.turn }()
	case <-ctx.Done():
		return 0, t.describe(context.Cause(ctx))
	}
	for len(values) > 0 {
		var lease []sdk.Option
		if t.maxAge > 0 {
			id, err := t.leases.Lease(ctx, t.maxAge, max(t.maxAge/10, time.Second))
			if err != nil {
				return 0, t.describe(err)
			}
			lease = []sdk.Option{sdk.WithLease(id)}
		}
		done, err := t.append(ctx, values, lease)
		if done {
			break
		}
		if err != nil && !errors.Is(err, sdk.ErrLeaseNotFound) { // it ended meanwhile: take another
			return 0, t.describe(err)
		}
	}
	return t.tail.Seq, nil
}

// append tries to publish behind the tail as it is known; false if that has moved, and is known anew.
func (t *Topic) append(ctx context.Context, values [][]byte, lease []sdk.Option) (bool, error) {
	size := int64(0)
	for _, v := range values {
		size += int64(len(v))
	}
	next := t.tail.add(int64(len(values)), size, t.maxCount, t.maxBytes)
	record, err := json.Marshal(next)
	if err != nil {
		return false, err
	}
	// The nonce tells one's own message from another's in the same place.
	nonce, key := rand.Uint32(), t.prefix+"tail"
	name := func(i int) string { return fmt.Sprintf("%s-%08x", t.log(t.tail.Seq+1+int64(i)), nonce) }
	txn := sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpMod(key, "=", t.mod)},
		Then: []sdk.Op{sdk.OpPut(key, record)},
		Else: []sdk.Op{sdk.OpGet(key), sdk.OpGet(t.log(t.tail.Seq+1)+"-", sdk.WithPrefix(), sdk.WithKeysOnly())},
	}
	if t.raw != nil { // another history of the store may have another tail at the same revision
		txn.If = append(txn.If, sdk.CmpValue(key, "=", t.raw))
	}
	for i, v := range values {
		txn.Then = append(txn.Then, sdk.OpPut(name(i), v, lease...))
	}
	if next.Cut > max(t.tail.Cut, 1) {
		txn.Then = append(txn.Then, sdk.OpDelete(t.all(), sdk.WithRange(t.log(next.Cut))))
	}
	r, doubt, err := settle.Txn(ctx, t.client, txn)
	if err != nil {
		return false, err
	}
	if r.Succeeded {
		t.tail, t.mod, t.raw = next, r.Header.Revision, record
		return true, nil
	}
	kv, found := r.Results[0].Get.First()
	var now tail
	if found {
		if now, err = parse(kv); err != nil {
			return false, err
		}
	}
	first, there := r.Results[1].Get.First()
	switch {
	case !doubt:
	case there && first.Key == name(0): // an earlier try was executed
		t.tail, t.mod, t.raw = next, first.CreateRevision, record // others may have published since
		return true, nil
	case !there && now.Seq > t.tail.Seq:
		return false, fmt.Errorf("%w: what was published then is trimmed already", sdk.ErrUnknownOutcome)
	}
	t.tail, t.mod, t.raw = now, kv.ModRevision, kv.Value
	return false, nil
}
