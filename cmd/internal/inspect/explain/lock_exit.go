package explain

import (
	"fmt"
	"slices"
	"strconv"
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
	exitNonce  = "-fffffe01" // the last byte is the format's version
	exitDigits = 8
)

// ExitMarker returns the key that records the exit code of the command of the given holder.
func ExitMarker(holder string, code int) string {
	return fmt.Sprintf("%s%0*x", exitPrefix(holder), exitDigits, uint32(code))
}

// exitPrefix returns what the exit markers on the lease of a holder or waiter begin with.
func exitPrefix(key string) string {
	return fmt.Sprintf("%s%x%s", key[:strings.LastIndexByte(key, '/')+1], keyspace.WaiterLease(key), exitNonce)
}

// parseExitMarker returns the exit code that key records, if it is an exit marker.
func parseExitMarker(key string) (code uint64, ok bool) {
	digits := len(key) - exitDigits
	if digits < 0 || !strings.HasSuffix(key[:digits], exitNonce) {
		return 0, false
	}
	code, err := strconv.ParseUint(key[digits:], 16, 32)
	return code, err == nil
}

func isExitMarker(key string) bool {
	_, ok := parseExitMarker(key)
	return ok
}

// readExitCode returns the exit code that a holder has recorded.
func readExitCode(at *mvcc.Moment, holder string) (code uint64, ok bool) {
	for marker := range at.Live(interval.Prefix([]byte(exitPrefix(holder)))) {
		return parseExitMarker(string(marker.Key()))
	}
	return 0, false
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
