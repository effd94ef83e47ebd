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

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// At returns the nodes of the sidecars that have instances at a host's address, and those of them
// that get traffic there. The records must come from [registry.Registry.List].
func At(ctx context.Context, c *sdk.Client, records []registry.Record, host string) (all, serving []string, _ error) {
	addr, _, err := findAgent(ctx, c, host)
	if addr == "" || net.ParseIP(addr).IsLoopback() {
		return nil, nil, err
	}

	var nodes []string
	serves := map[string]bool{}
	for _, rec := range records {
		in := &rec.Instance
		isThere := slices.ContainsFunc(in.Endpoints, func(e registry.Endpoint) bool { return e.Addr == addr })
		if in.Node == "" || in.Node == host || (!isThere && in.Addr != addr) {
			continue
		}
		nodes = append(nodes, in.Node)
		if isThere && registry.Effective(in, rec.Health, rec.Override, rec.Suspect).Serving() {
			serves[in.Node] = true
		}
	}

	slices.Sort(nodes)
	for _, node := range slices.Compact(nodes) {
		other, otherAddr, err := findOtherHost(ctx, c, node, host)
		if err != nil {
			return nil, nil, err
		}
		if other == node || otherAddr == addr {
			continue
		}
		all = append(all, node)
		if serves[node] {
			serving = append(serving, node)
		}
	}
	return all, serving, nil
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
