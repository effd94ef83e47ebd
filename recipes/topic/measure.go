package topic

import (
	"context"
	"iter"
	"math"
	"slices"

	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// Publishers may have different options, so the tail's marks can mislead in two ways. They can be
// too far apart for this publisher's size limit, and they can count messages that have expired
// before older ones. In both cases the publisher reads the messages and makes new marks.

// Limits of one read of messages. The limit in bytes is an estimate.
const (
	maxPageMessages = 2048
	maxPageBytes    = 4 << 20
)

// A survey is what one call of Publish has found out about the log. The call does not repeat this
// work after a conflict, because faster publishers could then starve it.
type survey struct {
	counted  bool // the log was checked for expired messages
	dense    bool // no message had expired before an older one
	measured bool // the marks in Topic.tail are better than the stored ones
}

// trusts reports whether a cut may be made without reading the log.
func (t *Topic) trusts(kind cutKind) bool {
	// The messages of one publisher expire in order.
	checked := t.survey.counted || t.survey.dense || t.foreign < max(t.tail.Cut, 1)
	return kind == exactCut || (kind == closeCut && checked)
}

// prepareCut updates t.tail and e, so that adding e trims only what its limits require.
func (t *Topic) prepareCut(ctx context.Context, e entry) (entry, error) {
	trustedCount := t.trustsCount(t.tail, e)
	wider, err := t.skipExpired(ctx, e)
	if err != nil {
		return e, err
	}

	seq := t.tail.Seq
	err = t.prepareSizeCut(ctx, wider)
	if err == nil && trustedCount && !t.trustsCount(t.tail, e) {
		// The size limit has found a newer tail, for which both limits must be prepared once more.
		t.survey.counted = false
		return t.prepareCut(ctx, e)
	}
	if wider.MaxCount != e.MaxCount {
		wider.MaxCount += max(t.tail.Seq-seq, 0) // a newer tail must not move the cut that was found
	}
	return wider, err
}

// prepareSizeCut updates t.tail so that adding e trims no more than the slack allows.
func (t *Topic) prepareSizeCut(ctx context.Context, e entry) error {
	if _, kind := t.tail.add(e); t.trusts(kind) {
		return nil
	}
	oldest, _, err := t.countMessages(ctx)
	if err != nil {
		return err
	}

	next, kind := t.tail.add(e)
	switch {
	case kind == exactCut, kind == closeCut && oldest >= next.Cut:
	case !t.survey.dense:
		err = t.measure(ctx, e, t.tail.end())
	case kind == coarseCut:
		err = t.measure(ctx, e, next.Marks[0])
	}
	t.survey.counted = err == nil
	return err
}

// countMessages reads the tail again. It returns the sequence number at which the retained messages
// begin, and how many there are. It records whether their numbers are consecutive.
func (t *Topic) countMessages(ctx context.Context) (oldest, count int64, err error) {
	r, err := outcome.Retry(ctx, func() (sdk.TxnResult, error) {
		return t.client.Txn(ctx, sdk.Txn{Then: []sdk.Op{
			sdk.OpGet(t.prefix + "tail"),
			sdk.OpGet(t.log(0), sdk.WithRange(t.log(math.MaxInt64)), sdk.WithKeysOnly(), sdk.WithLimit(1)),
		}})
	})
	if err != nil {
		return 0, 0, err
	}
	end, _ := r.Results[0].Get.First()
	if err := t.recordTail(end, r.Header.Revision); err != nil {
		return 0, 0, err
	}

	first, count := Message{Seq: t.tail.Seq + 1}, r.Results[1].Get.Count
	if kv, ok := r.Results[1].Get.First(); ok {
		first, err = t.parseMessage(kv)
	}
	t.survey.dense = err == nil && first.Seq+count > t.tail.Seq
	return first.Seq, count, err
}

// measure replaces the marks before the given position. It reads backward from there until it
// reaches e's size limit, so its cost does not depend on how oversized the topic is.
func (t *Topic) measure(ctx context.Context, e entry, from mark) error {
	unused := func(offset int64) int64 { return e.MaxBytes - e.size() - (t.tail.Bytes - offset) }
	marks, first := []mark{from}, mark{Seq: max(t.tail.Cut, 1), Bytes: from.Bytes}
	for m, err := range t.readBackward(ctx, from.Seq) {
		if err != nil {
			return err
		}
		last, after := marks[len(marks)-1], mark{Seq: m.Seq + 1, Bytes: first.Bytes}
		first.Bytes -= int64(len(m.Value))

		// Only one mark goes within the slack of the limit, as far from the limit as possible. The
		// cut then leaves room for further publications.
		isDue := last.Bytes-first.Bytes > e.slack() || unused(after.Bytes) <= e.slack()
		if isDue && after.Seq < last.Seq && unused(last.Bytes) > e.slack() {
			marks = append(marks, after)
		}
		if unused(first.Bytes) < 0 {
			first.Seq = m.Seq
			break
		}
	}

	slices.Reverse(marks)
	t.tail.Marks = slices.Concat([]mark{first}, marks, t.tail.marksAfter(from.Seq))
	t.survey.measured = true
	return nil
}

// readBackward yields the retained messages before the given sequence number, newest first. It
// requests ranges of numbers, because etcd would load the whole log to sort it.
func (t *Topic) readBackward(ctx context.Context, end int64) iter.Seq2[Message, error] {
	return func(yield func(Message, error) bool) {
		for n, cut := int64(pageSize), max(t.tail.Cut, 1); end > cut; {
			page, begin, err := t.readPage(ctx, max(end-n, cut), end)
			if err != nil {
				yield(Message{}, err)
				return
			}
			size := t.tail.Bytes/t.tail.Seq + 1
			for _, kv := range slices.Backward(page) {
				if !yield(t.parseMessage(kv)) {
					return
				}
				size = max(size, int64(len(kv.Value)))
			}
			end, n = begin, min(2*n, maxPageBytes/max(size, 1)+1, maxPageMessages)
		}
	}
}

// readPage returns the messages from begin up to end, and the end of the preceding page. After an
// empty page, it skips all the expired messages before that.
func (t *Topic) readPage(ctx context.Context, begin, end int64) ([]sdk.KV, int64, error) {
	r, err := outcome.Get(ctx, t.client, t.log(begin), sdk.WithRange(t.log(end)))
	if err != nil || len(r.KVs) > 0 {
		return r.KVs, begin, err
	}

	r, err = outcome.Get(ctx, t.client, t.log(0), sdk.WithRange(t.log(begin)),
		sdk.WithSort(sdk.SortByKey, sdk.Descending), sdk.WithLimit(1), sdk.WithKeysOnly())
	if err != nil || len(r.KVs) == 0 {
		return nil, 0, err
	}
	m, err := t.parseMessage(r.KVs[0])
	return nil, min(m.Seq+1, begin), err
}
