package configrecord

import (
	"bytes"
	"cmp"
	"slices"
)

// A Value is a stored or an offered value. The zero Value stands for none.
type Value struct {
	Data []byte
	// Revision is the key's mod revision, or the offer's ID if Offered is true.
	Revision int64
	Offered  bool
}

// Equal reports whether v and w are the same. It compares the data too, because a restored cluster
// may repeat revisions.
func (v Value) Equal(w Value) bool {
	return v.Revision == w.Revision && v.Offered == w.Offered && bytes.Equal(v.Data, w.Data)
}

// A View is what a reader fetches in one transaction.
type View struct {
	Cluster uint64
	Stored  Value
	Offer   *Offer
	// Rank is the create revision of the reader's report, or 0 if it has none.
	Rank int64
	// Stale is true if the view was read without a quorum.
	Stale bool
}

// Admitted returns the offered value if the reader should use it, and the step if it must answer.
// During a withdrawal, only a reader that already uses the offer is admitted.
func (v View) Admitted(inUse Value) (offered Value, step int64) {
	o := v.Offer
	if !o.ValidFor(v.Cluster, v.Stored.Revision) || v.Rank == 0 || !o.Asks(v.Rank) {
		return Value{}, 0
	}

	offered = Value{Data: o.Value, Revision: o.ID, Offered: true}
	if !o.Admits(v.Rank) || (o.Failure != "" && !inUse.Equal(offered)) {
		return Value{}, o.Step
	}
	return offered, o.Step
}

// A Selector decides which value a reader uses. The zero Selector uses none yet.
type Selector struct {
	inUse    Value
	fallback Value // the last stored value that was in use
	rejected []rejection
}

type rejection struct {
	value Value
	err   error
}

// Select puts into use the first value that apply accepts, out of the offer if the reader is
// admitted, the stored value, and the last stored value that it used. It does not call apply for
// data that is in use, or for a value that apply has rejected. The caller adds its host and program
// to the report.
func (s *Selector) Select(v View, apply func(Value) error) Report {
	offered, step := v.Admitted(s.inUse)
	candidates := []Value{offered, v.Stored, s.fallback}
	s.rejected = slices.DeleteFunc(s.rejected, func(r rejection) bool {
		return !slices.ContainsFunc(candidates, r.value.Equal)
	})
	for _, c := range candidates {
		if s.use(c, apply) {
			break
		}
	}

	return Report{
		Using: s.inUse.Revision, Step: step,
		Refusal: describe(s.Err(offered)), Error: describe(s.Err(v.Stored)),
	}
}

// use tries to put v into use, and reports whether it succeeded.
func (s *Selector) use(v Value, apply func(Value) error) bool {
	if v.Revision == 0 || s.Err(v) != nil {
		return false
	}

	if s.inUse.Revision == 0 || !bytes.Equal(v.Data, s.inUse.Data) {
		if err := apply(v); err != nil {
			s.rejected = append(s.rejected, rejection{v, err})
			return false
		}
	}

	s.inUse = v
	if !v.Offered {
		s.fallback = v
	}
	return true
}

// Err returns the error with which v was rejected, if v was a candidate of the last Select.
func (s *Selector) Err(v Value) error {
	for _, r := range s.rejected {
		if r.value.Equal(v) {
			return r.err
		}
	}
	return nil
}

func describe(err error) string {
	if err == nil {
		return ""
	}
	return cmp.Or(err.Error(), "no reason given")
}
