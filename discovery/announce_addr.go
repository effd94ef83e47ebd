package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// A hostAddr is this host's address, for the endpoints whose address the program has left empty. It
// is found and refreshed by the same rules as the sidecar's, and is not safe for concurrent use.
type hostAddr struct {
	endpoints []int // the indexes of those endpoints
	current   string
	reach     registry.Reach
	members   *pulse.MemberCache[[]sdk.Member]
}

func newHostAddr(c *sdk.Client, endpoints []registry.Endpoint) hostAddr {
	h := hostAddr{reach: registry.Reach{Endpoints: c.Endpoints()}, members: new(pulse.MemberCache[[]sdk.Member])}
	for i, e := range endpoints {
		if e.Addr == "" {
			h.endpoints = append(h.endpoints, i)
		}
	}
	return h
}

// find looks the address up.
func (h *hostAddr) find(ctx context.Context, c *sdk.Client) (string, error) {
	var callErr error
	h.reach.Outbound = func(host string) (netip.Addr, error) { return registry.RouteSource(ctx, host) }
	limit := func(ctx context.Context) (context.Context, context.CancelFunc) {
		if h.current != "" { // the previous answer will do
			return context.WithTimeout(ctx, registryTimeout)
		}
		return context.WithCancel(ctx)
	}
	h.reach.Agent = func() (localnode.Agent, error) {
		ctx, cancel := limit(ctx)
		defer cancel()
		agent, err := registry.SocketAgent(ctx, c)
		callErr = cmp.Or(callErr, err)
		return agent, err
	}
	h.reach.Members = func() ([]string, error) {
		ctx, cancel := limit(ctx)
		defer cancel()
		members, err := h.members.Get(pulse.Of(c.Conn()), func() ([]sdk.Member, error) { return c.MemberList(ctx) })
		if err != nil {
			callErr = err
			return nil, err
		}
		return registry.Whereabouts(members)
	}

	addr, err := h.reach.Host() //nolint:contextcheck // its name lookup has a short limit
	switch {
	case err == nil:
		return addr, nil
	case errors.Is(callErr, sdk.ErrUnavailable), errors.Is(callErr, sdk.ErrUnauthenticated),
		errors.Is(callErr, sdk.ErrPermissionDenied):
		return addr, callErr // the registration would fail with any address
	}
	return addr, fmt.Errorf("endpoints: no address found: %w; set the address explicitly", err)
}

// assign makes addr the address of the instance's endpoints that follow the host's.
func (h *hostAddr) assign(addr string, in *registry.Instance) {
	h.current = addr
	in.Endpoints = slices.Clone(in.Endpoints) // a write in progress may be reading them
	for _, i := range h.endpoints {
		in.Endpoints[i].Addr = addr
	}
}

// fillAddrs sets empty endpoint addresses to this host's address.
func (a *Announcement) fillAddrs(ctx context.Context, in *registry.Instance) error {
	if len(a.addr.endpoints) == 0 {
		return nil
	}
	addr, err := a.addr.find(ctx, a.client)
	if err == nil {
		a.addr.assign(addr, in)
	}
	return err
}

// updateAddr looks the host's address up again, and reports whether the record needs to be written
// with a new one. A failed lookup changes nothing, because the network may be down only briefly.
func (a *Announcement) updateAddr(ctx context.Context) bool {
	if len(a.addr.endpoints) == 0 {
		return false
	}
	addr, err := a.addr.find(ctx, a.client)
	// A lookup that ctx has interrupted may have skipped the preferred route.
	if err != nil || ctx.Err() != nil || addr == a.addr.current {
		return false
	}
	slog.InfoContext(ctx, "discovery: this host's address has changed",
		"instance", a.ref.String(), "from", a.addr.current, "to", addr)

	a.mu.Lock()
	defer a.mu.Unlock()
	a.addr.assign(addr, &a.mu.reg.Instance)
	a.mu.changed++
	return true
}

// awaitMove blocks until the host's address has changed or ctx ends.
func (a *Announcement) awaitMove(ctx context.Context) {
	for range retry.Ticks(ctx, registry.AddrAge) {
		if a.updateAddr(ctx) {
			return
		}
	}
}
