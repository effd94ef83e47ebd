package consul

import (
	"context"
	"testing"

	"github.com/musterhq/muster/internal/limit/fairshare"
)

func TestOneUsersRequestsDoNotBlockAnotherUser(t *testing.T) {
	a := new(API)
	a.freeSlots.Store(maxRequests)
	takeRoom := func(user string) bool {
		_, ok := a.acquireSlot(fairshare.WithUser(t.Context(), func(context.Context) string { return user }))
		return ok
	}
	for i := range maxRequests {
		if !takeRoom("heavy") {
			t.Fatalf("request %d of the only user was refused", i)
		}
	}
	if heavy, unknown, light := takeRoom("heavy"), takeRoom(""), takeRoom("light"); heavy || unknown || !light {
		t.Errorf("admitted: heavy %t, unknown %t, light %t; want only light", heavy, unknown, light)
	}
}
