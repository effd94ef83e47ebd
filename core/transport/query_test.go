package transport

import (
	"bytes"
	"errors"
	"net"
	"testing"
)

func TestAMemberAnswersQueriesAndAnOlderOneIsRecognised(t *testing.T) {
	la, lb := listen(t, "127.0.0.1:0"), listen(t, "127.0.0.1:0")
	older := open(t, 1, 7, newInbox(), la)
	knows := newInbox()
	knows.strict = true
	knows.members.Store(uint64(1), Current)
	newer := Open(Config{Listeners: []net.Listener{lb}, Self: 2, ClusterID: 7, Handler: knows, Answer: bytes.ToUpper})
	defer newer.Close()
	peers := map[uint64][]string{1: {urlOf(la)}, 2: {urlOf(lb)}}
	older.SetPeers(peers)
	newer.SetPeers(peers)
	eventually(t, func() bool { return !older.ActiveSince(2).IsZero() && !newer.ActiveSince(1).IsZero() })

	if got, err := older.Query(t.Context(), 2, []byte("who")); string(got) != "WHO" {
		t.Errorf("answer %q, %v", got, err)
	}
	for range 2 {
		if _, err := newer.Query(t.Context(), 1, nil); !errors.Is(err, ErrNoQueries) {
			t.Errorf("query to the older member: %v", err)
		}
		// Close the listener, so that the second query must get its error from the cached
		// rejection, without dialing.
		la.Close()
	}
	for _, h := range []hello{{cluster: 8, from: 1}, {cluster: 7, from: 99}} {
		h.kind, h.to, h.urls = queryConn, 2, peers[1]
		if _, err := older.dial(t.Context(), peers[2], h); !errors.Is(err, ErrRefused) {
			t.Errorf("a query from member %d of cluster %d: %v", h.from, h.cluster, err)
		}
	}
}
