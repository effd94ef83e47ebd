package machine

import (
	"bytes"
	"crypto/sha256"
	"fmt"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/sequence"
)

// SequencePosition returns the position of a sequence in a view. The user must be allowed to read
// its tail.
func SequencePosition(v *View, p Permit, prefix []byte) (*musterpb.SequencePosition, error) {
	if len(prefix) == 0 {
		return nil, ErrEmptyKey
	}
	key := []byte(sequence.TailKey(string(prefix)))
	if err := p.Read(key, nil); err != nil {
		return nil, err
	}
	now, err := readPosition(v.KV, key, new(sequence.Tail))
	if err != nil {
		return nil, err
	}
	return &musterpb.SequencePosition{Revision: now.revision, Created: now.created, Last: now.last}, nil
}

func positionOf(p *musterpb.SequencePosition) position {
	return position{p.GetRevision(), p.GetCreated(), p.GetLast()}
}

// FindAppend reports whether an unanswered Append was executed. Unless the view includes the fence
// for that request, an absent request may have an unknown outcome. The user must be allowed to read
// the tail and the values.
//
// It reads the values after the request's position. If some of them are gone, it reads all of the
// store's events since then.
func FindAppend(v *View, p Permit, r *musterpb.ResolveRequest) (*musterpb.ResolveResponse, error) {
	at, err := SequencePosition(v, p, r.GetPrefix())
	if err != nil {
		return nil, err
	}
	since, now := positionOf(r.GetSince()), positionOf(at)
	if r.GetCount() < 1 || len(r.GetDigest()) != sha256.Size || since.last < 0 || since.last > sequence.MaxNumber {
		return nil, fmt.Errorf("%w: resolving needs a position, a count and a SHA-256 digest", ErrMalformed)
	}
	later := mvcc.RangeOptions{
		Key: sequence.AppendBound(nil, r.Prefix, since.last+1),
		End: sequence.AppendBound(nil, r.Prefix, sequence.MaxNumber+1),
	}
	if err := p.Read(later.Key, later.End); err != nil {
		return nil, err
	}

	// The stored values are all the evidence if each number since has its first, unchanged value.
	f := appendFinder{request: r}
	complete, last := since.created != 0 && since.created == now.created, since.last
	err = v.KV.RangeEach(later, func(kv mvcc.Record) bool {
		number, _, ok := sequence.ParseKey(r.Prefix, kv.Key())
		complete, last = complete && ok && number == last+1 && kv.Version() == 1, number
		return !f.completes(kv)
	})
	if err != nil {
		return nil, err
	}
	complete = complete && last == now.last && !f.sawNonce

	if !f.found() && !complete && since.revision <= now.revision {
		f = appendFinder{request: r}
		complete = v.KV.Events(since.revision+1, now.revision, func(e mvcc.Event) bool {
			return e.Delete || !f.completes(e.KV)
		}) == nil
	}

	resp := &musterpb.ResolveResponse{Position: at}
	tailKey, fenceKey := sequence.TailKey(string(r.Prefix)), sequence.FenceKey(string(r.Prefix))
	switch {
	case f.found():
		resp.Outcome, resp.Last = musterpb.ResolveResponse_APPENDED, f.last
	case since.revision > now.revision, since.created == now.created && since.last > now.last:
		// The store has lost what the client saw, as after a restore.
	case complete && since.isStale(now, v.KV, func() *mvcc.View { return v.KV }, []byte(tailKey), []byte(fenceKey)):
		resp.Outcome = musterpb.ResolveResponse_NOT_APPENDED
	}
	return resp, nil
}

// An appendFinder recognizes the values of one request in a series of records. They have its nonce,
// one revision and consecutive numbers, and the first has its digest.
type appendFinder struct {
	request       *musterpb.ResolveRequest
	matched, last int64 // how many values have matched, and the number of the last
	revision      int64 // of the last value
	sawNonce      bool
}

func (f *appendFinder) found() bool { return f.matched == f.request.Count }

// completes examines the next record, and reports whether it is the request's last value.
func (f *appendFinder) completes(kv mvcc.Record) bool {
	number, nonce, ok := sequence.ParseKey(f.request.Prefix, kv.Key())
	if !ok || nonce != f.request.Nonce || kv.ModRevision() <= f.request.Since.GetRevision() {
		return false
	}
	f.sawNonce = true
	if f.matched > 0 && number == f.last+1 && kv.ModRevision() == f.revision {
		f.matched++
	} else if digest := sha256.Sum256(kv.Value()); bytes.Equal(digest[:], f.request.Digest) {
		f.matched = 1
	} else {
		f.matched = 0
	}
	f.last, f.revision = number, kv.ModRevision()
	return f.found()
}
