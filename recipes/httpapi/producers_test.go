package httpapi

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/sdk"
)

func TestProducersAreSeparateBoundedAndReleasedWhenIdle(t *testing.T) {
	client, err := sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"unix://" + t.TempDir() + "/unused"}})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	synctest.Test(t, func(t *testing.T) {
		ps := newProducers(client)
		defer ps.clear()
		get := func(caller int) any { return ps.get(clientinfo.WithCaller(t.Context(), caller), "q", 0) }
		wantCached := func(n int) {
			t.Helper()
			synctest.Wait()
			ps.mu.Lock()
			defer ps.mu.Unlock()
			if got := ps.queues.Len(); got != n {
				t.Fatalf("%d queues are cached, want %d", got, n)
			}
		}

		for caller := range 2 * maxProducers {
			get(caller)
		}
		wantCached(maxProducers)

		busy := get(0)
		if busy == get(1) {
			t.Fatal("two callers share a Queue")
		}
		for range 3 {
			<-time.After(producerIdleTime / 2)
			if get(0) != busy {
				t.Fatal("a busy caller lost its Queue")
			}
		}
		wantCached(1)
		<-time.After(producerIdleTime)
		wantCached(0)
	})
}
