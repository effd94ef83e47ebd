package sdk_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/testutil/membertest"
)

// A client that misses the moment at which its connection becomes ready notices it only when a
// timer fires, which shows on the fake clock. The race is rare, so the test opens many clients.
func TestTheFirstCallStartsAsSoonAsTheConnectionIsReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		for i := range 1000 {
			start := time.Now()
			c := m.Client(t)
			if _, err := c.Get(t.Context(), "k"); err != nil {
				t.Fatal(err)
			}
			if waited := time.Since(start); waited > 0 {
				t.Fatalf("the first call of client %d waited %v", i, waited)
			}
			c.Close()
		}
	})
}
