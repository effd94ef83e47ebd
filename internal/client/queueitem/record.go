// Package queueitem reads the keys of a work queue, which package recipes/queue documents. It does
// no I/O, so that clients and members can share it.
package queueitem

import (
	"errors"
	"strconv"
	"strings"
	"time"
)

// Errors of [Decode].
var (
	ErrNewerFormat = errors.New("a newer format that this release cannot read")
	ErrMalformed   = errors.New("not a queue item")
)

// SessionEnded is the reason of an attempt whose session was lost.
const SessionEnded = "its consumer's session ended"

// A Record is the value of an item's key under ready/, held/ or dead/. It is encoded as:
//
//   - 1 ATTEMPTS MILLISECONDS "REASON" VALUE
//
// The leading 1 is the format version. VALUE is omitted if it is long.
type Record struct {
	Attempts int
	Put      time.Time // by the producer's clock
	Reason   string    // of the last failure
	Value    []byte
	External bool // the value is under items/
}

// Encode returns the stored form of r.
func (r Record) Encode() []byte {
	b := append(make([]byte, 0, 32+len(r.Reason)+len(r.Value)), "1 "...)
	b = append(strconv.AppendInt(b, int64(r.Attempts), 10), ' ')
	b = append(strconv.AppendInt(b, r.Put.UnixMilli(), 10), ' ')
	b = strconv.AppendQuote(b, r.Reason)
	if r.External {
		return b
	}
	return append(append(b, ' '), r.Value...)
}

// Decode is the inverse of [Record.Encode]. The record's Value refers to b.
func Decode(b []byte) (Record, error) {
	f := strings.SplitN(string(b), " ", 4)
	if version, err := strconv.Atoi(f[0]); err == nil && version > 1 && len(f) > 1 {
		return Record{}, ErrNewerFormat
	}
	if len(f) != 4 || f[0] != "1" {
		return Record{}, ErrMalformed
	}

	attempts, attemptsErr := strconv.Atoi(f[1])
	ms, msErr := strconv.ParseInt(f[2], 10, 64)
	reason, rest, ok := cutQuoted(f[3])
	if attemptsErr != nil || msErr != nil || !ok {
		return Record{}, ErrMalformed
	}

	r := Record{Attempts: attempts, Put: time.UnixMilli(ms), Reason: reason, External: rest == ""}
	if !r.External {
		r.Value = b[len(b)-len(rest)+1:]
	}
	return r, nil
}

// cutQuoted unquotes the string at the start of s.
func cutQuoted(s string) (text, rest string, ok bool) {
	quoted, err := strconv.QuotedPrefix(s)
	if err == nil {
		text, err = strconv.Unquote(quoted)
	}
	return text, s[len(quoted):], err == nil
}
