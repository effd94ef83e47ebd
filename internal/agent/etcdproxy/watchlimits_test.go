package etcdproxy

import "testing"

func TestOneAccountsWatchesDoNotShutOutAnothers(t *testing.T) {
	h := watchHub{owned: map[string]int{}}
	h.count("heavy", maxFeeds)
	h.open.Store(maxFeeds)
	if h.admits("heavy") || !h.admits("light") {
		t.Errorf("at the limit, the heavy user is admitted: %v, and the light one: %v", h.admits("heavy"), h.admits("light"))
	}
	if h.open.Store(2 * maxFeeds); h.admits("light") {
		t.Error("light users are not bounded")
	}
}
