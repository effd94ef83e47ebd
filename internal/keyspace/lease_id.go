package keyspace

import "fmt"

// FormatLease returns a lease ID as logs and `muster ctl lease` print it: as 16 hexadecimal digits.
func FormatLease(id int64) string { return fmt.Sprintf("%016x", uint64(id)) }

// LongLeaseID turns a random non-negative number into a lease ID of at least 17 decimal digits, which
// cannot be mistaken for a hexadecimal one.
func LongLeaseID(random int64) int64 {
	const lowest = 1e16
	if random < lowest {
		return random + lowest
	}
	return random
}
