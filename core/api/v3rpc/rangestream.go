package v3rpc

import (
	"cmp"
	"context"
	"runtime"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/limit/budget"
)

// streamedPart is the approximate size of the records in one message of a streamed range.
const streamedPart = 256 << 10

// compactedTime is how long the server keeps streaming a range after the revision being read has
// been compacted.
const compactedTime = time.Minute

// These errors reject range requests that neither Muster nor etcd can stream. Their code is
// Unimplemented, because only that code makes clients fall back to Range.
var (
	errStreamSorted   = status.Error(codes.Unimplemented, "RangeStream does not support custom sort orders")
	errStreamFiltered = status.Error(codes.Unimplemented, "RangeStream does not support revision filters")
)

// rangeStream sends the result of a range in parts, which the client merges. The server holds one
// part at a time and does not copy large values. All parts come from one view, which stays in
// memory while the client reads. If the view's revision is compacted, the stream fails after
// compactedTime.
func (k *kvServer) rangeStream(_ any, s grpc.ServerStream) error {
	r := new(rangeRequest)
	if err := s.RecvMsg(r); err != nil {
		return err
	}
	defer r.release()
	if err := r.check(); err != nil {
		return err
	}
	switch o := r.options(); {
	case o.Order == mvcc.OrderDescend || o.Order == mvcc.OrderAscend && o.SortBy != mvcc.SortKey:
		return errStreamSorted
	case r.minMod != 0 || r.maxMod != 0 || r.minCreate != 0 || r.maxCreate != 0:
		return errStreamFiltered
	case o.SortBy != mvcc.SortKey:
		// Reject sorting by anything but the key. etcd sorts each part separately and starts the
		// next part after the last key in that order, which skips keys.
		return errStreamSorted
	}
	state, err := k.viewForRange(s.Context(), r)
	if err != nil {
		return err
	}
	out := &rangeParts{stream: s, node: k.node, rev: state.KV.Rev(), keysOnly: r.keysOnly, turns: k.limits.streamTurns}
	defer out.endTurn()
	total, err := k.streamRecords(s.Context(), state.KV, r, out)
	if err != nil {
		return toStatus(err)
	}
	last := k.id.appendHeader(nil, state.KV.Rev(), k.node.Term())
	rest := pbwire.AppendBool(nil, 3, !r.countOnly && out.sent < total)
	return out.send(last, pbwire.AppendInt(rest, 4, total))
}

// streamRecords sends the records of a range, except for the last part, which stays in the argument
// out. It returns the number of keys in the whole range.
func (k *kvServer) streamRecords(ctx context.Context, view *mvcc.View, r *rangeRequest, out *rangeParts) (total int64, err error) {
	o := r.options()
	if r.countOnly || o.Limit > 0 {
		if total, err = k.countKeys(ctx, view, o); err != nil || r.countOnly {
			return total, err
		}
	}
	var sendErr error
	err = view.RangeEach(o, func(rec mvcc.Record) bool { //nolint:contextcheck // it uses the stream's context
		sendErr = out.add(rec)
		return sendErr == nil
	})
	return max(total, out.sent), cmp.Or(err, sendErr)
}

func (k *kvServer) countKeys(ctx context.Context, view *mvcc.View, o mvcc.RangeOptions) (int64, error) {
	o.CountOnly = true
	leave, err := k.limits.turn(ctx, keysExamined(view, o))
	if err != nil {
		return 0, err
	}
	defer leave()
	res, err := view.Range(o)
	return res.Count, err
}

// rangeParts collects records and sends them in messages of about streamedPart bytes.
type rangeParts struct {
	stream   grpc.ServerStream
	node     Node
	rev      int64     // the view's revision
	expiry   time.Time // when the stream must fail; set once its revision is compacted
	reserved bool
	keysOnly bool
	records  []mvcc.Record // the next part to send; shares memory with the store
	size     int           // encoded size of records
	sent     int64

	turns  chan struct{} // see limits.streamTurns
	inTurn bool
}

func (p *rangeParts) add(r mvcc.Record) error {
	// Send a full part only when another record arrives, so that the last message is not empty.
	if p.size >= streamedPart {
		if p.expired() {
			return mvcc.ErrCompacted
		}
		if err := p.send(nil, nil); err != nil {
			return err
		}
		if err := p.awaitTurn(); err != nil {
			return err
		}
	}
	if p.keysOnly {
		r = r.WithoutValue()
	}
	p.records = append(p.records, r)
	p.size += 1 + protowire.SizeBytes(len(r))
	p.sent++
	if p.size <= budget.Small || p.reserved {
		return nil
	}
	p.reserved = true
	// Reserve three times the size of a part. That covers the part being sent, the next part, and
	// the list of records from which the next part is built.
	return reserveForStream(p.stream.Context(), 3*streamedPart)
}

// awaitTurn waits until the client has read the previous part and the next one may be built. A turn
// never includes waiting for a client.
func (p *rangeParts) awaitTurn() error {
	ctx := p.stream.Context()
	sender := senderOf(ctx)
	if sender == nil {
		return nil
	}
	if err := sender.Wait(ctx); err != nil {
		return err
	}
	select {
	case p.turns <- struct{}{}:
		p.inTurn = true
		// A goroutine that is woken by a channel runs next, so streams that hand the turn to each
		// other would keep all other goroutines waiting.
		runtime.Gosched()
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (p *rangeParts) endTurn() {
	if p.inTurn {
		p.inTurn = false
		<-p.turns
	}
}

func (p *rangeParts) expired() bool {
	if p.expiry.IsZero() && p.node.View().KV.CompactRev() > p.rev {
		p.expiry = time.Now().Add(compactedTime)
	}
	return !p.expiry.IsZero() && time.Now().After(p.expiry)
}

// send sends the collected records as one message. The two arguments are encoded fields that
// precede and follow the records.
func (p *rangeParts) send(before, after []byte) error {
	inner := len(before) + p.size + len(after)
	start := protowire.AppendVarint([]byte{1<<3 | byte(protowire.BytesType)}, uint64(inner))
	start = append(start, before...)
	e := new(encoded)
	if !p.keysOnly && areLarge(p.size, len(p.records)) {
		e.bufs = references(start, p.records, after)
	} else {
		w := newChunks(len(start) + p.size + len(after))
		w.b = append(w.b, start...)
		for _, r := range p.records {
			w.record(2, r)
		}
		w.ensure(len(after))
		w.b = append(w.b, after...)
		w.finish(e)
	}
	clear(p.records)
	p.records, p.size = p.records[:0], 0
	p.endTurn()
	return p.stream.SendMsg(e)
}
