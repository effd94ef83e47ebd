package hub

import (
	"google.golang.org/grpc/peer"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/protocol/follow"
)

// A Debt is a follower's outstanding acknowledgement.
type Debt struct {
	follower *follower
	round    uint64
}

// Owed asks the followers of a service to acknowledge all changes that were committed before the
// call, and returns one Debt for each. Followers of a node or an address count if the service has
// an instance there.
func (h *Hub) Owed(service catalog.ServiceName) []Debt {
	if h.streams.Load() == 0 {
		return nil
	}
	local, name := site{Snapshot: h.catalog.Snapshot()}, follow.Topic{Kind: follow.ServiceTopic, NS: service.NS, Name: service.Name}
	topics := map[follow.Topic]bool{name: true}
	for _, i := range membersOf(local.Service(service.NS, service.Name)) {
		for _, t := range local.topicsOf(i) {
			topics[t] = true
		}
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	owing := map[*follower]bool{}
	for name := range topics {
		for _, t := range h.topics[name] {
			for _, s := range t.subs {
				owing[s.follower] = true
			}
		}
	}
	var debts []Debt
	for f := range h.allFollowers {
		if owing[f] || f.awaitsAnswer(topics) {
			f.asked.ack = h.enlist(f)
			debts = append(debts, Debt{f, f.asked.ack})
		}
	}
	return debts
}

// awaitsAnswer reports whether f has an unanswered subscription to one of the topics. Its client may
// be using a state from an earlier stream.
func (f *follower) awaitsAnswer(topics map[follow.Topic]bool) bool {
	for _, s := range f.pending {
		if !s.ended && topics[s.name] {
			return true
		}
	}
	return false
}

// Paid reports whether the follower has applied the changes, or its stream has ended.
func (d Debt) Paid() bool {
	f := d.follower
	f.hub.mu.Lock()
	defer f.hub.mu.Unlock()
	return f.closed || f.acked >= d.round
}

// String returns the client's address.
func (d Debt) String() string {
	if p, ok := peer.FromContext(d.follower.ctx); ok {
		return p.Addr.String()
	}
	return "a follower"
}
