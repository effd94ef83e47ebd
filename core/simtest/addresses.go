package simtest

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/core/transport"
)

// addresses holds the peer addresses that a member knows. It follows the rules of core/transport
// without modeling connections.
type addresses struct {
	peers map[uint64][]string // from the member list
	// announced holds URLs that peers have announced themselves. It covers peers that are not in
	// the member list, and peers whose URLs have changed.
	announced map[uint64][]string
	self      []string // URLs that this member announces
	ids       []uint64 // scratch space for greet

	dialed  []*member // cached results of dial
	version int       // value of network.changes when the cache was filled
}

// updatePeers reloads the peer addresses from the member list. See transport.SetPeers.
func (m *member) updatePeers() {
	m.known.peers, m.known.dialed = m.n.Peers(), nil
	if own := m.known.peers[m.id]; own != nil {
		m.known.self = own
	}
	maps.DeleteFunc(m.known.announced, func(id uint64, _ []string) bool { return m.n.MemberStatus(id) == transport.Removed })
}

// dial returns the running host with the given member ID, or nil if no known URL leads to that
// host.
func (m *member) dial(to uint64) *member {
	k, n := &m.known, &m.w.net
	if k.version != n.changes {
		k.dialed, k.version = nil, n.changes
	}
	for _, r := range k.dialed {
		if r.id == to && m.sharesCluster(r) {
			return r
		}
	}
	r := m.lookUp(to)
	if r != nil && !slices.Contains(k.dialed, r) {
		k.dialed = append(k.dialed, r)
	}
	return r
}

func (m *member) lookUp(to uint64) *member {
	for _, urls := range [...][]string{m.known.peers[to], m.known.announced[to]} {
		for _, u := range urls {
			if r := m.w.net.at[u]; r != nil && r.id == to && m.sharesCluster(r) {
				return r
			}
		}
	}
	return nil
}

func (m *member) sharesCluster(r *member) bool { return r.up() && r.n.ClusterID == m.n.ClusterID }

// probeForeignPeers contacts each peer that has restarted as a member of a different cluster. If
// the peer then detects that the two clusters conflict, its process is stopped.
func (m *member) probeForeignPeers() {
	for _, r := range m.w.members {
		if !r.up() || m.sharesCluster(r) || m.w.now < r.pausedUntil || !m.w.net.reaches(m, r) {
			continue
		}
		if !slices.ContainsFunc(m.known.peers[r.id], func(u string) bool { return m.w.net.at[u] == r }) {
			continue
		}
		if err := r.n.HandleForeignPeer(context.Background(), m.known.self); err != nil {
			m.w.stats.Seen["second founding stopped"]++
			r.crash(killed)
			// Restart the process as a supervisor would. Its member ID is unknown until it has
			// started.
			r.id = 0
			r.startIn(m.w.between(10*time.Millisecond, time.Second))
		}
	}
}

// connectedSince returns the time since which this member has been connected to the peer, on this
// member's clock. That is the start time of whichever of the two started later. Cut links are
// ignored, because a member notices them only through missing messages.
func (m *member) connectedSince(id uint64) (time.Duration, bool) {
	r := m.dial(id)
	if r == nil {
		return 0, false
	}
	return m.clockAt(max(m.boot, r.boot)), true
}

// admits reports whether the transport would accept a connection from the sender. If so, it records
// the sender's URLs.
func (m *member) admits(from uint64, urls []string) bool {
	switch m.n.MemberStatus(from) {
	case transport.Removed:
		return false
	case transport.Unknown:
		if len(urls) == 0 {
			return false
		}
	}
	m.known.announced[from] = urls
	return true
}

// greet sends a hello message to every known peer, as the transport does when it reconnects. A
// removed member thereby learns of its removal even if it has no raft messages to send.
func (m *member) greet() {
	life := m.incarnation
	for _, known := range [...]map[uint64][]string{m.known.peers, m.known.announced} {
		ids := m.known.ids[:0]
		for id := range known {
			ids = append(ids, id)
		}
		slices.Sort(ids)
		m.known.ids = ids
		for _, id := range ids {
			r := m.dial(id)
			if r == nil || r == m || m.w.now < r.pausedUntil || m.incarnation != life || !m.w.net.reaches(m, r) {
				continue
			}
			if !r.admits(m.id, m.known.self) && r.n.MemberStatus(m.id) == transport.Removed {
				m.handleRemovalNotice(r)
			}
		}
	}
}

// handleRemovalNotice stops m after another member has reported that m was removed.
func (m *member) handleRemovalNotice(by *member) {
	if !m.up() {
		return
	}
	if !m.w.oracle.roster.isRemoved(m.id) {
		m.w.fail("%s wrongly reports that %s was removed", by.name, m.name)
	}
	m.removalNotified = m.incarnation
	m.leave()
}

// listen makes a host reachable at a URL.
func (n *network) listen(url string, m *member) {
	n.changes++
	n.at[url] = m
	if !slices.Contains(m.urls, url) {
		m.urls = append(m.urls, url)
	}
}

// unlisten releases a URL.
func (n *network) unlisten(url string, m *member) {
	n.changes++
	if n.at[url] == m {
		delete(n.at, url)
	}
	m.urls = slices.DeleteFunc(m.urls, func(u string) bool { return u == url })
}

// reaches reports whether the links between two hosts are intact in both directions.
func (n *network) reaches(from, to *member) bool {
	return from == to || !n.links[from.slot][to.slot].cut && !n.links[to.slot][from.slot].cut
}
