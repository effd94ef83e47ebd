// Package cursorvalue defines the value of a topic's cursor, and how saves, moves and failures
// change it. It does no I/O.
//
// A value is "SEQ REVISION". After a move or a failure, a JSON object follows:
//
//	4 17                                            message 4 was saved
//	4 17 {"v":1,"failure":{"seq":5,…}}              message 5 fails
//	5 18 {"v":1,"at":30,"floor":5}                  it was skipped, at revision 30
//	7 21 {"v":1,"at":30,"floor":5}                  message 7 was saved; a save of 4 is rejected
//	2 15 {"v":1,"at":40,"epoch":77,"floor":2,…}     a seek; so is a save of any earlier delivery
//	2 21 {"v":1,"at":50,…,"missed":5}               a trim has moved it to message 7
//
// The stored SEQ is the position less the missed messages, so that those readers find the gap too.
//
// A save keeps the mark of the last move, so a change of the mark is always a move.
package cursorvalue

import (
	"bytes"
	"encoding/json"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/base/clip"
	"github.com/musterhq/muster/internal/base/redact"
)

const version = 1

// A Position is the sequence number of the last message that was handled, and the revision from
// which later messages can be found.
type Position struct{ Seq, Revision int64 }

// Covers reports whether a cursor at p has reached or passed q.
func (p Position) Covers(q Position) bool { return p.Seq >= q.Seq && p.Revision >= q.Revision }

// FirstEpoch is the epoch of the deliveries before a cursor's first seek. Each seek chooses a higher
// one at random.
const FirstEpoch = 1

// A Delivery is a message or gap that a subscriber has received.
type Delivery struct {
	Position
	Epoch int64 // 0 if the subscription did not follow the cursor
	IsGap bool
}

// A Mark describes the moves of a cursor. Skips and trims only raise the floor, and so do not affect
// a subscriber that is beyond it. A seek begins an epoch, and affects all.
type Mark struct {
	At      int64 `json:"at,omitzero"`      // the revision at which the last move read the cursor
	Epoch   int64 `json:"epoch,omitzero"`   // of the last seek
	Sought  int64 `json:"sought,omitzero"`  // the revision at which that seek read the cursor
	Floor   int64 `json:"floor,omitzero"`   // the sequence number to which the last move set the cursor
	Trimmed int64 `json:"trimmed,omitzero"` // a subscriber before this message is due a gap
}

// Replaces reports whether a seek has ended the given epoch.
func (m Mark) Replaces(epoch int64) bool { return epoch != 0 && m.Epoch != 0 && epoch != m.Epoch }

// Follows reports whether the last seek came after d. Without an epoch, that is assumed for all
// messages that existed at the time.
func (m Mark) Follows(d Delivery) bool {
	return m.Replaces(d.Epoch) || (d.Epoch == 0 && m.Sought != 0 && d.Revision <= m.Sought)
}

// IsSkip reports whether the last move was a skip.
func (m Mark) IsSkip() bool { return m.At != m.Sought && m.Floor != m.Trimmed }

// Rejects reports whether saving d would undo a move. A message that is newer than the move can be
// below the floor only because the topic's numbers have started again.
func (m Mark) Rejects(d Delivery) bool {
	return m.Follows(d) || (d.Seq < m.Floor && d.Revision <= m.At)
}

// Passes reports whether a move has made it unnecessary to handle d.
func (m Mark) Passes(d Delivery) bool {
	return m.Rejects(d) || (d.Seq == m.Floor && d.Revision <= m.At)
}

// A Failure describes the failed attempts to handle one message or gap.
type Failure struct {
	Seq      int64  `json:"seq"`
	Revision int64  `json:"rev"`
	Attempts int64  `json:"attempts"` // 0 if there is no failure
	First    int64  `json:"first"`    // in Unix seconds, by the subscriber's clock
	Last     int64  `json:"last"`
	Error    string `json:"error"`
}

// A Value is the state of a cursor.
type Value struct {
	Position `json:"-"`
	Mark
	// Missed is the size of a gap that a trim has left, and that no subscriber has saved yet.
	Missed  int64   `json:"missed,omitzero"`
	Failure Failure `json:"failure,omitzero"`
}

type versioned struct {
	Version int `json:"v"`
	Value
}

// Parse decodes a value. It ignores what follows the position, unless that has a known version.
func Parse(raw []byte) (Value, error) {
	var p Position
	numbers, _, hasObject := bytes.Cut(raw, []byte(" {"))
	if _, err := fmt.Sscanf(string(numbers), "%d %d", &p.Seq, &p.Revision); err != nil {
		return Value{}, err
	}

	var stored versioned
	if !hasObject || json.Unmarshal(raw[len(numbers):], &stored) != nil || stored.Version != version {
		return Value{Position: p}, nil
	}
	stored.Position = Position{p.Seq + stored.Missed, p.Revision}
	return stored.Value, nil
}

// Matches reports whether raw is exactly what Encode writes, and so is unlikely to be other data.
func Matches(raw []byte) bool {
	v, err := Parse(raw)
	return err == nil && bytes.Equal(v.Encode(), raw)
}

// Encode returns the stored form of v.
func (v Value) Encode() []byte {
	raw := fmt.Appendf(nil, "%d %d", v.Seq-v.Missed, v.Revision)
	if v == (Value{Position: v.Position}) {
		return raw
	}
	object, _ := json.Marshal(versioned{version, v}) // numbers and valid text cannot fail
	return append(append(raw, ' '), object...)
}

// Save returns the value after d was handled.
func (v Value) Save(d Delivery) Value {
	if v.Follows(d) {
		return v
	}
	if v.Rejects(d) {
		v.Missed = min(v.Missed, v.Floor-d.Seq)
		return v
	}

	// A save of an earlier message can arrive after the failure of a later one.
	if d.Seq >= v.Failure.Seq || d.Revision > v.Failure.Revision {
		v.Failure = Failure{}
	}
	v.Position, v.Missed = d.Position, 0
	return v
}

const (
	// MaxError is the number of bytes of an error that a cursor keeps.
	MaxError = 1024
	// After countedAttempts failures of a message, one is recorded every recordEvery seconds, so that
	// a tight loop of retries does not fill the store's history.
	countedAttempts, recordEvery = 10, 10
)

// Fail returns the value after an attempt to handle d has failed.
func (v Value) Fail(d Delivery, reason string, now time.Time) Value {
	isPassed := v.Covers(d.Position) || v.Passes(d)
	if d.IsGap { // it may end at the cursor
		isPassed = d.Seq < v.Seq
	}
	if isPassed || v.Rejects(d) {
		return v
	}

	f := v.Failure
	if f.Attempts == 0 || f.Seq != d.Seq {
		f = Failure{Seq: d.Seq, First: now.Unix()}
	}
	if age := now.Unix() - f.Last; f.Attempts >= countedAttempts && age >= 0 && age < recordEvery {
		return v
	}
	f.Revision, f.Attempts, f.Last = d.Revision, f.Attempts+1, now.Unix()
	f.Error = clip.Valid(redact.Error(reason), MaxError)
	v.Failure = f
	return v
}

// IsFailing reports whether a failure of the given message is recorded.
func (v Value) IsFailing(seq int64) bool { return v.Failure.Attempts > 0 && v.Failure.Seq == seq }

// Seek returns the value after a seek to p. The cursor was read at revision at.
func Seek(p Position, at, epoch int64) Value {
	return Value{Position: p, At: at, Epoch: epoch, Sought: at, Floor: p.Seq}
}

// Skip returns the value after the message or gap at p was skipped.
func (v Value) Skip(p Position, at int64) Value {
	if v.IsFailing(p.Seq) { // the subscriber has received any gap
		v.Trimmed, v.Missed = 0, 0
	}
	return v.raise(p, at)
}

// Trim returns the value after the messages up to p were deleted.
func (v Value) Trim(p Position, at int64) Value {
	if v.Seq >= p.Seq {
		return v
	}
	v.Trimmed, v.Missed = p.Seq, v.Missed+p.Seq-v.Seq
	return v.raise(p, at)
}

func (v Value) raise(p Position, at int64) Value {
	v.Position, v.At, v.Floor = p, at, p.Seq
	if v.Failure.Seq <= p.Seq {
		v.Failure = Failure{}
	}
	return v
}
