// Package sidecars finds the sidecars that run on a host under node names of their own.
//
// A host's drain and revocation do not cover them, because nothing proves where they run: hosts
// behind one NAT share an address. Commands therefore only name them. A node that has an agent is
// always another host, and a name such as h1-web is taken to mean the host h1.
package sidecars

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// A Sidecar is a node without an agent that has instances at a host's address.
type Sidecar struct {
	Node string `json:"node"`
	// Drained is set if the node is drained, and By is the author of the drain that ends last.
	Drained bool   `json:"drained"`
	By      string `json:"by"`
	// Exposed is set if it can get traffic at the address well before the host's drain ends. A
	// failing check does not prevent that, because it may pass at any moment.
	Exposed bool `json:"exposed"`
}

// At returns a host's address, which is empty if it is unknown, and the sidecars there. The records
// must come from [registry.Registry.List], and drain is how long the host is being drained for.
func At(
	ctx context.Context, c *sdk.Client, records []registry.Record, host string, drain time.Duration,
) (addr string, found []Sidecar, _ error) {
	addr, _, err := findAgent(ctx, c, host)
	if addr == "" || net.ParseIP(addr).IsLoopback() {
		return addr, nil, err
	}

	var nodes []string
	exposed := map[string]bool{}
	for _, rec := range records {
		in := &rec.Instance
		if in.Node == "" || in.Node == host || (!Listens(in, addr) && in.Addr != addr) {
			continue
		}
		nodes = append(nodes, in.Node)
		if Listens(in, addr) && !lasts(rec.Override, drain) {
			exposed[in.Node] = true
		}
	}

	slices.Sort(nodes)
	for _, node := range slices.Compact(nodes) {
		other, otherAddr, err := findOtherHost(ctx, c, node, host)
		if err != nil {
			return "", nil, err
		}
		if other == node || otherAddr == addr {
			continue
		}

		// A record has the stronger of two overrides, which need not be the longer.
		stored, err := c.Get(ctx, registry.NodeOverrideKey(node))
		if err != nil {
			return "", nil, err
		}
		s := Sidecar{Node: node, Exposed: exposed[node]}
		if kv, ok := stored.First(); ok {
			o, _ := registry.DecodeOverride(registry.Ref{}, kv.Value) // on error, o stops traffic
			s.Drained, s.By, s.Exposed = true, o.By, s.Exposed && !lasts(&o, drain)
		}
		found = append(found, s)
	}
	return addr, found, nil
}

// Listens reports whether an instance has an endpoint at addr.
func Listens(in *registry.Instance, addr string) bool {
	return slices.ContainsFunc(in.Endpoints, func(e registry.Endpoint) bool { return e.Addr == addr })
}

// lasts reports whether o, which may be nil, stops traffic for about the duration d. The slack lets
// an operator drain the sidecar first, and then the host for the same duration.
func lasts(o *registry.Override, d time.Duration) bool {
	if o == nil || o.Admin == "" || o.IsAgentDrain() {
		return false
	}
	slack := min(d/2, max(d/10, 5*time.Minute))
	return o.UntilUnix == 0 || time.Until(time.Unix(o.UntilUnix, 0)) >= d-slack
}

// IsNamedAfter reports whether node has the name of a sidecar of host. That is all that remains of
// a sidecar that has stopped.
func IsNamedAfter(ctx context.Context, c *sdk.Client, node, host string) (bool, error) {
	if !strings.HasPrefix(node, host+"-") {
		return false, nil
	}
	other, _, err := findOtherHost(ctx, c, node, host)
	return other == "" && err == nil, err
}

// findOtherHost returns the name and address of the agent that has the name node, or else the longest
// part of it before a hyphen. It returns "" if there is none, or if that part is host.
func findOtherHost(ctx context.Context, c *sdk.Client, node, host string) (name, addr string, _ error) {
	for name = node; name != "" && name != host; name = name[:max(0, strings.LastIndex(name, "-"))] {
		if addr, found, err := findAgent(ctx, c, name); found || err != nil {
			return name, addr, err
		}
	}
	return "", "", nil
}

// findAgent returns the address of a node's agent, and reports whether it has one. An agent that has
// left has only a host record, which other agents may not read.
func findAgent(ctx context.Context, c *sdk.Client, node string) (addr string, found bool, _ error) {
	stored, addressErr := c.Get(ctx, hostrecord.AddressKey(node))
	if kv, ok := stored.First(); ok {
		a, _ := hostrecord.Decode[hostrecord.Address](kv.Value) // empty if a later release wrote it
		return a.Addr, true, nil
	}

	stored, err := c.Get(ctx, hostrecord.HostKey(node))
	if kv, ok := stored.First(); ok {
		h, _ := hostrecord.Decode[hostrecord.Host](kv.Value)
		return h.Addr, !h.Inferred, nil
	}
	if err == nil || errors.Is(err, sdk.ErrPermissionDenied) {
		err = addressErr
	}
	return "", false, err
}
