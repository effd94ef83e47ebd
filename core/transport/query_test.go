package transport

import (
	"bytes"
	"errors"
	"net"
	"testing"
)

func TestAMemberAnswersOnlyItsPeersQueries(t *testing.T) {
	la, lb := listen(t, "127.0.0.1:0"), listen(t, "127.0.0.1:0")
	asker := open(t, 1, 7, newInbox(), la)
	knows := newInbox()
	knows.strict = true
	knows.members.Store(uint64(1), Current)
	peer := Open(Config{Listeners: []net.Listener{lb}, Self: 2, ClusterID: 7, Handler: knows, Answer: bytes.ToUpper})
	defer peer.Close()
	peers := map[uint64][]string{1: {urlOf(la)}, 2: {urlOf(lb)}}
	asker.SetPeers(peers)
	peer.SetPeers(peers)
	eventually(t, func() bool { return !asker.ActiveSince(2).IsZero() && !peer.ActiveSince(1).IsZero() })

	if got, err := asker.Query(t.Context(), 2, []byte("who")); string(got) != "WHO" {
		t.Errorf("answer %q, %v", got, err)
	}
	for _, h := range []hello{{cluster: 8, from: 1}, {cluster: 7, from: 99}} {
		h.kind, h.to, h.urls = queryConn, 2, peers[1]
		if _, err := asker.dial(t.Context(), peers[2], h); !errors.Is(err, ErrRefused) {
			t.Errorf("a query from member %d of cluster %d: %v", h.from, h.cluster, err)
		}
	}
}
