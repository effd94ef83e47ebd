package transport

import (
	"strconv"
	"testing"
)

func TestOutdatedStreamIsReplacedWithoutLosingAFrame(t *testing.T) {
	t.Parallel()
	la, lb, in := listen(t, "127.0.0.1:0"), listen(t, "127.0.0.1:0"), newInbox()
	peers := map[uint64][]string{1: {urlOf(la)}, 2: {urlOf(lb)}}
	b := open(t, 2, 7, in, lb)
	b.SetPeers(peers)
	streams := make(chan chan struct{}, 100)
	a := Open(Config{ClusterID: 7, Self: 1, Handler: newInbox(), Peers: peers, Outdated: func() <-chan struct{} {
		outdated := make(chan struct{})
		streams <- outdated
		return outdated
	}})
	defer la.Close()
	defer a.Close()
	sendUntilUp(t, a, 2, "up")
	in.want(t, "up")
	since := a.ActiveSince(2)
	for round := range 20 {
		const frames = 50
		for n := range frames {
			if n == frames/2 {
				close(<-streams)
			}
			if !a.Send(2, []byte(strconv.Itoa(n))) {
				t.Fatalf("round %d: frame %d was dropped", round, n)
			}
		}
		for n := range frames {
			in.want(t, strconv.Itoa(n))
		}
	}
	if now := a.ActiveSince(2); !now.Equal(since) {
		t.Errorf("the peer is active since %v, want %v", now, since)
	}

	// If the replacement fails, the peer is down.
	lb.Close()
	close(<-streams)
	eventually(t, func() bool { return a.ActiveSince(2).IsZero() })
}
