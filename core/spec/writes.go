package spec

import "errors"

// The ways in which a cluster can break the promises that [Writes] specifies.
var (
	ErrAppliedTwice   = errors.New("a write was applied twice")
	ErrRefusedApplied = errors.New("a write was both refused and applied")
	ErrUndoesNewer    = errors.New("an abandoned write was applied after one that was submitted later")
)

// Writes specifies what one member promises about its clients' writes, however often it sends them and
// whichever member leads. The zero value is ready to use.
//
//   - A write is applied at most once.
//   - A write that the member has refused is never applied.
//   - If a caller abandons a write, it is not applied after any that the member receives from then on.
//     Such a write may be the same caller's next one.
type Writes struct {
	fates  map[uint64]fate
	count  int // of the submitted writes
	newest int // the highest number of an applied write
}

type fate struct {
	number           int // in the order of submission, from 1
	abandonedAfter   int // the number of the newest write when the caller gave up, or 0
	refused, applied bool
}

// Submit records that the member has received a write. The other methods ignore all other IDs.
func (w *Writes) Submit(id uint64) {
	if w.fates == nil {
		w.fates = map[uint64]fate{}
	}
	w.count++
	w.fates[id] = fate{number: w.count}
}

// Abandon records that the caller of a write has stopped waiting.
func (w *Writes) Abandon(id uint64) {
	if f, ok := w.fates[id]; ok {
		f.abandonedAfter = w.count
		w.fates[id] = f
	}
}

// Refuse records that the member has told the caller that its write had no effect.
func (w *Writes) Refuse(id uint64) error {
	f, ok := w.fates[id]
	if !ok {
		return nil
	}
	f.refused = true
	w.fates[id] = f
	if f.applied {
		return ErrRefusedApplied
	}
	return nil
}

// Apply records that a write is next in the committed log.
func (w *Writes) Apply(id uint64) error {
	f, ok := w.fates[id]
	switch {
	case !ok:
		return nil
	case f.applied:
		return ErrAppliedTwice
	case f.refused:
		return ErrRefusedApplied
	}

	newest := w.newest
	f.applied, w.newest = true, max(newest, f.number)
	w.fates[id] = f
	if f.abandonedAfter != 0 && newest > f.abandonedAfter {
		return ErrUndoesNewer
	}
	return nil
}
