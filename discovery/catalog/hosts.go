package catalog

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// A Host is a node whose agent has recorded the node's own address. The node's instances may have
// other addresses, and it may have no instances at all.
type Host struct {
	// Addr is an IP address or a host name.
	Addr string
	// Lost is set if the host has no instances and the cluster has lost contact with its agent.
	Lost bool
	// RetainedSince is nonzero if the address dates from before the cluster was restored or
	// replaced. Such an address is kept until the agent records it again, but for ten minutes at
	// most. Callers must report it as stale.
	RetainedSince time.Time

	details *hostrecord.Details // a result of hostrecord.ShareDetails, so that hosts can be compared
}

// Details returns what else the host's agent has recorded, or nil. The result is shared and must
// not be modified. It exists for Muster's own use.
func (h Host) Details() *hostrecord.Details { return h.details }

// A HostName names a node. DC is empty for the local data centre.
type HostName struct{ DC, Node string }

// Host returns the host with the given node name, and reports whether its address is known.
//
// In the replica of another data centre, the address of a host that has an instance with a "wan"
// address counts as unknown. The host's own address is then presumably unreachable from here, and
// callers should use the addresses of its instances.
func (s *Snapshot) Host(node string) (Host, bool) {
	h, ok := s.storedHost(node)
	if !ok || s.replica && (slices.ContainsFunc(s.Node(node), hasWAN) || slices.ContainsFunc(s.NodeWorkers(node), hasWAN)) {
		return Host{}, false
	}
	if h.Lost {
		_, instances := s.nodes.get(node)
		_, workers := s.workers.get(node)
		h.Lost = !instances && !workers
	}
	return h, true
}

// storedHost returns a host as it was recorded or retained.
func (s *Snapshot) storedHost(node string) (Host, bool) {
	if s.part != nil {
		if c, ok := s.part.hosts.get(byHost(s.site(), node)); ok {
			return c.host, true
		}
	}
	return s.hosts.get(node)
}

// hostNames iterates over the nodes for which storedHost reports a host.
func (s *Snapshot) hostNames() iter.Seq[string] {
	return func(yield func(string) bool) {
		for node := range s.hosts.all() {
			if !yield(node) {
				return
			}
		}
		if s.part == nil {
			return
		}
		for c := range s.part.hosts.all() {
			if c.DC == s.site() && !yield(c.node()) {
				return
			}
		}
	}
}

func hasWAN(v *InstanceView) bool { return v.Instance.TaggedAddrs["wan"] != "" }

// Hosts iterates over the node names and hosts that [Snapshot.Host] reports, in an unspecified but
// deterministic order.
func (s *Snapshot) Hosts() iter.Seq2[string, Host] {
	return func(yield func(string, Host) bool) {
		for node := range s.hostNames() {
			if h, ok := s.Host(node); ok && !yield(node, h) {
				return
			}
		}
	}
}

// HostsAt returns the sorted names of the hosts that have recorded ip as their own address.
func (s *Snapshot) HostsAt(ip netip.Addr) (nodes []string) {
	if s.hides(AddrTopic("", ip)) {
		return nil
	}
	l, _ := s.hostAddrs.get(addrKey(ip))
	for ref := range l.All() {
		nodes = append(nodes, ref.ID)
	}
	return nodes
}

// WithHosts returns a copy of s with the hosts from the given keys, which were read from
// /muster/v1/node/. It skips malformed keys and values.
func (s *Snapshot) WithHosts(kvs []sdk.KV) *Snapshot {
	b := newBuilder(s)
	for _, kv := range kvs {
		if node, ok := strings.CutPrefix(kv.Key, hostrecord.AddressPrefix); ok {
			if h, err := decodeHost(node, kv.Value); err == nil {
				b.putHost(node, h)
			}
		}
	}
	return b.publish(s.rev, s.syncedAt)
}

// decodeHost parses and validates the value of a node's address key.
func decodeHost(node string, value []byte) (Host, error) {
	a, err := hostrecord.Decode[hostrecord.Address](value)
	if err != nil {
		return Host{}, err
	}
	h := Host{Addr: a.Addr, Lost: a.Lost}
	if d := a.Details; d != nil {
		// A record must not make its node appear under the name of another one.
		d.Maintenance = nil
		if registry.Label(d.Name) != node {
			d.Name = ""
		}
		h.details = hostrecord.ShareDetails(d.Encode())
	}
	return h, validateHost(node, a.Addr)
}

// withOverride returns h with details that reflect the node's override, which may be nil.
func (h Host) withOverride(o *registry.Override) Host {
	var d hostrecord.Details
	if h.details != nil {
		d = *h.details
	}
	switch {
	case o != nil && o.Admin == registry.AdminMaintenance:
		d.Maintenance = &o.Reason
	case d.Maintenance != nil:
		d.Maintenance = nil
	default:
		return h
	}
	h.details = hostrecord.ShareDetails(d.Encode())
	return h
}

// validateHost applies the rules for an instance's node name and address to a host.
func validateHost(node, addr string) error {
	if node == "" || addr == "" {
		return errors.New("the node name or the address is empty")
	}
	in := registry.Instance{ID: "a", NS: "a", Svc: "a", Worker: true, Node: node, Addr: addr}
	if err := in.Validate(registry.Naming{}); err != nil {
		return fmt.Errorf("invalid host: %w", err)
	}
	return nil
}

func (m *mirror) applyHost(b *builder, node string, ev sdk.Event) {
	b.snap.undecodable.remove(b.e, ev.KV.Key)
	if ev.Type != sdk.Delete {
		h, err := decodeHost(node, ev.KV.Value)
		if err == nil {
			b.putHost(node, h.withOverride(m.nodes[node].value))
			return
		}
		m.decodeError(ev.KV.Key, err)
	}
	// A retained address stays until a valid value replaces it.
	if h, _ := b.snap.hosts.get(node); h.RetainedSince.IsZero() {
		b.deleteHost(node)
	}
}

func (b *builder) putHost(node string, h Host) {
	b.deleteHost(node)
	b.snap.hosts.set(b.e, node, h)
	b.touchHost(node)
	if ip, err := netip.ParseAddr(h.Addr); err == nil {
		b.addAt(&b.snap.hostAddrs, addrKey(ip), registry.Ref{ID: node})
	}
}

func (b *builder) deleteHost(node string) {
	h, ok := b.snap.hosts.get(node)
	if !ok {
		return
	}
	b.snap.hosts.remove(b.e, node)
	b.touchHost(node)
	if ip, err := netip.ParseAddr(h.Addr); err == nil {
		b.removeAt(&b.snap.hostAddrs, addrKey(ip), registry.Ref{ID: node})
	}
}

// touchHost records that the result of Snapshot.Host may have changed for the node.
func (b *builder) touchHost(node string) {
	if b.touchedHosts == nil {
		b.touchedHosts = map[string]bool{}
	}
	b.touchedHosts[node] = true
}

// changedHosts returns the hosts that differ between the builder's snapshot and old, which may be
// nil. If resync is set, the builder did not start from old.
func (b *builder) changedHosts(old *Snapshot, resync bool) (changed []HostName) {
	if old == nil {
		old = &Snapshot{}
	}
	if resync {
		for node := range old.hosts.all() {
			b.touchHost(node)
		}
	}
	for _, node := range slices.Sorted(maps.Keys(b.touchedHosts)) {
		was, _ := old.Host(node)
		if is, _ := b.snap.Host(node); is != was {
			changed = append(changed, HostName{Node: node})
		}
	}
	return changed
}
