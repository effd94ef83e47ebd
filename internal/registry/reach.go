package registry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/hostaddr"
	"github.com/musterhq/muster/internal/base/socket"
	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/sdk"
)

// AddrAge is how long a program uses this host's address before it looks it up again. If that
// lookup fails, the program keeps the previous address.
const AddrAge = 30 * time.Second

// Reach finds the address at which other hosts can reach this machine. It uses the local address of
// the route to the cluster. If that is a loopback address because a member runs on this machine,
// Reach uses the routes to the members' advertised URLs instead. It returns a loopback address only
// if all of those URLs are on loopback. A Reach is not safe for concurrent use.
type Reach struct {
	// Endpoints are the configured endpoints of the cluster.
	Endpoints []string
	// Members returns the members' advertised client and peer URLs. See Whereabouts.
	Members func() ([]string, error)
	// Outbound returns the local address used to reach host. The default is RouteSource.
	Outbound func(host string) (netip.Addr, error)
	// Agent, if set, returns the agent whose socket the program uses. See SocketAgent.
	Agent func() (localnode.Agent, error)

	memberURLs []string // the last successful result of Members
	// agent is the last successful result of Agent, and shared is set if this machine has its address.
	agent  localnode.Agent
	shared bool
}

// ErrUntold means that no member has published its client URLs yet. Members do so shortly after
// they start serving, once the cluster has a leader.
var ErrUntold = errors.New("no member has published its client URLs yet")

// Whereabouts returns the members' advertised client and peer URLs. It returns ErrUntold if no
// member has a client URL.
func Whereabouts(members []sdk.Member) (urls []string, err error) {
	err = ErrUntold
	for _, m := range members {
		if len(m.ClientURLs) > 0 {
			err = nil
		}
		urls = append(append(urls, m.ClientURLs...), m.PeerURLs...)
	}
	return urls, err
}

// OnSocket reports whether c connects through a Unix socket. That can change at its first calls.
func OnSocket(c *sdk.Client) bool {
	return slices.ContainsFunc(c.Endpoints(), func(e string) bool { return strings.HasPrefix(e, "unix://") })
}

// SocketAgent returns the agent whose socket c uses, or the zero value if there is none.
func SocketAgent(ctx context.Context, c *sdk.Client) (localnode.Agent, error) {
	if !OnSocket(c) {
		return localnode.Agent{}, nil
	}

	agent, err := localnode.Ask(ctx, c.Conn())
	if sdk.IsTransient(err) || ctx.Err() != nil || localnode.RefusalOf(err) != nil {
		return agent, err
	}
	return agent, nil // the server may have no health service
}

// Host returns the default address of a program's instances, which may be a host name. On an agent's
// socket it is that agent's address, if this machine has it too. Otherwise it is that of Addr.
func (r *Reach) Host() (string, error) {
	ip, err := r.Addr() // first, because a client finds the socket only when it makes a call
	if r.Agent != nil {
		switch agent, askErr := r.Agent(); {
		case askErr != nil && r.agent.Node == "":
			return "", cmp.Or(err, askErr)
		case askErr != nil, agent.Addr == "" && r.agent.Addr != "": // the agent is restarting
		case agent != r.agent || !r.shared:
			r.agent, r.shared = agent, agent.Addr != "" && agent.SharesAddr()
		}
	}

	if r.shared {
		return r.agent.Addr, nil
	}
	if err == nil && ip.IsLoopback() && r.agent.Addr != "" { // the members' loopback is not a container's
		ip, err = r.localAddr([]string{r.agent.Addr})
	}
	if err != nil {
		return "", err
	}
	return ip.String(), nil
}

// Addr returns the address at which other hosts can reach this machine.
func (r *Reach) Addr() (netip.Addr, error) {
	ip, err := r.localAddr(r.Endpoints)
	if err != nil || !ip.IsLoopback() {
		return ip, err
	}
	if urls, err := r.Members(); err == nil {
		r.memberURLs = urls
	} else if r.memberURLs == nil {
		return netip.Addr{}, fmt.Errorf("the store is on this machine and its member list is unavailable (%w)", err)
	}
	remote := slices.DeleteFunc(slices.Clone(r.memberURLs), socket.OnLoopback)
	if len(remote) == 0 {
		return ip, nil
	}
	ip, err = r.localAddr(remote)
	if err == nil && ip.IsLoopback() {
		err = fmt.Errorf("%s resolves to a loopback address", strings.Join(remote, ", "))
	}
	return ip, err
}

// localAddr returns the local address used to reach one of the URLs, preferring non-loopback
// addresses.
func (r *Reach) localAddr(urls []string) (netip.Addr, error) {
	outbound := r.Outbound
	if outbound == nil {
		outbound = func(host string) (netip.Addr, error) { return RouteSource(context.Background(), host) }
	}
	var loopback netip.Addr
	var errs []error
	for _, u := range urls {
		ip, err := outbound(socket.HostOf(u))
		switch {
		case err != nil:
			errs = append(errs, err)
		case !ip.IsLoopback():
			return ip, nil
		default:
			loopback = ip
		}
	}
	if loopback.IsValid() {
		return loopback, nil
	}
	return loopback, fmt.Errorf("no route to any member of the cluster: %w", errors.Join(errs...))
}

// RouteSource returns the source address of the route to host, or its stable counterpart if it is a
// temporary one. Connecting a UDP socket sends no packet.
func RouteSource(ctx context.Context, host string) (netip.Addr, error) {
	d := net.Dialer{Timeout: 2 * time.Second} // bounds name resolution
	conn, err := d.DialContext(ctx, "udp", net.JoinHostPort(host, "9"))
	if err != nil {
		return netip.Addr{}, err
	}
	defer func() { _ = conn.Close() }()
	ap, err := netip.ParseAddrPort(conn.LocalAddr().String())
	return hostaddr.Stable(ap.Addr().Unmap()), err
}
