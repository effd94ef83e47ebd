package explain

import (
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace"
)

// An exit marker records in the store's history how a holder's command ended. It is a key beside
// the holder's and on the same lease, so revoking the lease deletes both in one revision. For the
// holder nightly/694d and the exit code 3, it is nightly/694d-fffffe0100000003. To clients, it is
// a waiter that never gets its turn.
const (
	exitNonce  = "-fffffe" // followed by a digit for the RunEnd, one for the format's version, and the code
	exitFormat = "%1x1%08x"
	exitDigits = 10
)

// A RunEnd says why a holder's run ended. Its values are stored.
type RunEnd uint8

// The ends of a run.
const (
	RunFinished   RunEnd = iota // the command exited by itself
	RunStopped                  // it exited after ctl had passed on a signal
	RunNotStarted               // it could not be started, and has no exit code
)

// An Exit is what an exit marker records.
type Exit struct {
	End  RunEnd
	Code uint32
}

// Marker returns the key that records e for the given holder.
func (e Exit) Marker(holder string) string {
	return exitPrefix(holder) + fmt.Sprintf(exitFormat, e.End, e.Code)
}

// exitPrefix returns what the exit markers on the lease of a holder or waiter begin with.
func exitPrefix(key string) string {
	return fmt.Sprintf("%s%x%s", key[:strings.LastIndexByte(key, '/')+1], keyspace.WaiterLease(key), exitNonce)
}

// parseExitMarker returns what key records, if it is an exit marker.
func parseExitMarker(key string) (e Exit, ok bool) {
	digits := len(key) - exitDigits
	if digits < 0 || !strings.HasSuffix(key[:digits], exitNonce) {
		return Exit{}, false
	}
	_, err := fmt.Sscanf(key[digits:], exitFormat, &e.End, &e.Code)
	return e, err == nil && e.End <= RunNotStarted
}

func isExitMarker(key string) bool {
	_, ok := parseExitMarker(key)
	return ok
}

// readExit returns what a holder has recorded about the end of its run.
func readExit(at *mvcc.Moment, holder string) (e Exit, ok bool) {
	for marker := range at.Live(interval.Prefix([]byte(exitPrefix(holder)))) {
		return parseExitMarker(string(marker.Key()))
	}
	return Exit{}, false
}

// dropExitMarkers removes the exit markers from Places, because they are not other clients. A marker
// whose holder is gone stays, because it blocks the lock.
func (l *WaitQueue) dropExitMarkers() {
	leases, before := map[int64]bool{}, len(l.Places)
	l.Places = slices.DeleteFunc(l.Places, func(p mvcc.Record) bool {
		follows := leases[p.Lease()]
		leases[p.Lease()] = true
		return follows && isExitMarker(string(p.Key()))
	})
	l.markers += int64(before - len(l.Places))
}
