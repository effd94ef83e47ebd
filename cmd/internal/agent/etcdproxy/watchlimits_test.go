package etcdproxy

import "testing"

func TestOneAccountsWatchesDoNotShutOutAnothers(t *testing.T) {
	h := watchHub{owned: map[string]int{}}
	const feeds = maxFeeds * 4 / 5
	h.count("heavy", feeds)
	h.open.Store(feeds)
	if h.admits("heavy") || !h.admits("light") {
		t.Errorf("at the limit, the heavy user is admitted: %v, and the light one: %v", h.admits("heavy"), h.admits("light"))
	}
	h.open.Store(maxFeeds)
	if h.admits("light") {
		t.Error("light users are not bounded")
	}
}
