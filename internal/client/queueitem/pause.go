package queueitem

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
)

// PauseKey is the key under NAME/ that pauses a queue for as long as it exists.
const PauseKey = keyspace.QueuePause

// A Pause says who has paused a queue, and why.
type Pause struct {
	By, Reason string
	Since      time.Time // by the clock of the client that paused the queue
}

// Encode returns the value of [PauseKey], which is 1 MILLISECONDS "BY" "REASON".
func (p Pause) Encode() []byte {
	return fmt.Appendf(nil, "1 %d %q %q", p.Since.UnixMilli(), p.By, p.Reason)
}

// DecodePause is the inverse of [Pause.Encode]. Any value pauses a queue, so the result for one in
// another format is the zero Pause.
func DecodePause(b []byte) Pause {
	f := strings.SplitN(string(b), " ", 3)
	if len(f) != 3 || f[0] != "1" {
		return Pause{}
	}

	ms, err := strconv.ParseUint(f[1], 10, 47) // JSON has no times after the year 9999
	by, rest, hasBy := cutQuoted(f[2])
	reason, _, hasReason := cutQuoted(strings.TrimPrefix(rest, " "))
	if err != nil || !hasBy || !hasReason {
		return Pause{}
	}
	return Pause{By: by, Reason: reason, Since: time.UnixMilli(int64(ms))}
}
