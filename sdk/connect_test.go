package sdk_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/testutil/membertest"
)

// If a client misses the notification that its connection is ready, it waits until a timer fires.
// The test detects that wait because the fake clock advances. The race is rare, so the test opens
// many clients.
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
