package keyspace

import (
	"math"
	"strconv"
	"testing"
)

func TestAChosenLeaseIDIsLongerInDecimalThanInHexadecimal(t *testing.T) {
	for _, random := range []int64{0, 1e16 - 1, 1e16, math.MaxInt64} {
		id := LongLeaseID(random)
		if hex := FormatLease(id); id <= 0 || len(hex) != 16 || len(strconv.FormatInt(id, 10)) <= len(hex) {
			t.Errorf("from %d: got the ID %d, printed as %s", random, id, hex)
		}
	}
}
