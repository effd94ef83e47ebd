package registrar

import (
	"cmp"
	"context"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/process/sockets"
	"github.com/musterhq/muster/internal/registry"
	lib "github.com/musterhq/muster/registrar"
)

// The socket table is read every portPoll. While a port is awaited, the gaps grow to that from a
// tenth of it.
const portPoll = time.Second

// A portCheck is the check of a command that has TCP ports and no other check. To the registrar it
// is a tcp check, with the same thresholds and early detection. But it reads the socket table
// instead of connecting, because a port may be translated, and a server may notice a connection.
type portCheck struct {
	target  string           // names any TCP port, so that the registrar tells probe the address
	earlier []sockets.Socket // the listeners from before the command's start
	changed chan struct{}    // see probe.Result.Changed

	mu struct {
		sync.Mutex
		rule    portRule
		host    string           // the registered address; empty until the first probe
		isLocal bool             // host is an address of this network namespace, or a name
		network []netip.Addr     // see networkAddrs
		held    []sockets.Socket // the command's listeners, as last searched for
		// translated has a listener for each port whose connections arrive from another address. It
		// spares the server further connections.
		translated map[uint16]sockets.Socket
		last       probe.Result
	}
}

// addPortCheck gives a command's service a portCheck if it has no other check. It may return nil.
func (f *runFlags) addPortCheck(s *lib.ServiceConfig) *portCheck {
	if len(s.Checks) > 0 {
		return nil
	}
	c := newPortCheck(s.Ports)
	if c != nil {
		s.Checks = []lib.CheckConfig{{ID: "port", TCP: c.target, Interval: f.interval, Rise: f.rise, Fall: f.fall}}
	}
	return c
}

// newPortCheck returns the check for the ports. It returns nil if none of them is a TCP port, or if
// this system shows no sockets or no processes.
func newPortCheck(ports map[string]lib.Port) *portCheck {
	c := &portCheck{changed: make(chan struct{}, 1)}
	rule := portRule{listened: map[uint16]bool{}}
	for _, name := range slices.Sorted(maps.Keys(ports)) {
		if ports[name].Proto != "tcp" {
			continue
		}
		c.target = cmp.Or(name, "tcp")
		rule.ports = append(rule.ports, uint16(ports[name].Number))
		if e := (registry.Endpoint{Name: strings.ToLower(name)}); !e.IsAuxiliary() {
			rule.awaited = append(rule.awaited, uint16(ports[name].Number))
		}
	}
	if rule.awaited == nil {
		rule.awaited = rule.ports
	}

	var err error
	c.mu.rule, c.mu.translated = rule, map[uint16]sockets.Socket{}
	c.earlier, err = sockets.Listeners()
	if _, noProc := os.Stat("/proc/self/fd"); rule.ports == nil || cmp.Or(err, noProc) != nil {
		return nil
	}
	return c
}

// probe runs the check.
func (c *portCheck) probe(ctx context.Context, check registry.Check) probe.Result {
	host, _, _ := net.SplitHostPort(check.Target)
	ip, err := netip.ParseAddr(host)
	isLocal := err != nil || sockets.IsLocal(ip)
	network := networkAddrs(ctx, host)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.host, c.mu.isLocal, c.mu.network = host, isLocal, network
	res := c.lookLocked()
	res.Changed = c.changed
	return res
}

// start runs watch until the returned function is called.
func (c *portCheck) start(ctx context.Context) (stop func()) {
	var wg sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	wg.Go(func() { c.watch(ctx) })
	return func() {
		cancel()
		wg.Wait()
	}
}

// watch asks for a probe whenever the result changes, until ctx ends.
func (c *portCheck) watch(ctx context.Context) {
	for gap := portPoll / 10; ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(gap):
		}

		c.mu.Lock()
		before := c.mu.last.Status
		switch {
		case c.mu.host == "":
		case c.lookLocked().Status != before:
			gap = portPoll / 10
			chanutil.Signal(c.changed)
		case before.Serving():
			gap = portPoll
		default:
			gap = min(gap+gap/16, portPoll)
		}
		c.mu.Unlock()
	}
}

// lookLocked updates and returns the result. It searches the command's processes, which is costly,
// only if the listeners that are known to be theirs do not suffice.
func (c *portCheck) lookLocked() probe.Result {
	table, err := sockets.Listeners()
	if err != nil {
		return probe.Result{Status: c.mu.last.Status, Undecided: true, Output: "socket table: " + err.Error()}
	}

	c.mu.held = slices.DeleteFunc(c.mu.held, func(s sockets.Socket) bool { return !slices.Contains(table, s) })
	c.mu.last = c.judgeLocked(table)
	if !c.mu.last.Status.Serving() {
		c.mu.held = commandListeners(c.mu.rule.ports, table, c.earlier)
		c.mu.last = c.judgeLocked(table)
	}
	return c.mu.last
}

// judgeLocked applies the rule to the command's ports, and to the registered ports on which something
// else listens for it, such as a container engine. Another copy's listener at another address does
// not count.
func (c *portCheck) judgeLocked(table []sockets.Socket) probe.Result {
	counted := slices.Clone(c.mu.held)
	registered, _ := netip.ParseAddr(c.mu.host)
	for _, s := range table {
		// A remote address may be translated to this host, but hardly to an older listener.
		ip, mayArrive := s.Addr.Addr(), c.mu.isLocal || !slices.Contains(c.earlier, s)
		isRegistered := ip == registered.WithZone("") || slices.Contains(c.mu.network, ip)
		if (isRegistered || (ip.IsUnspecified() && mayArrive)) && slices.Contains(c.mu.rule.ports, s.Addr.Port()) {
			counted = append(counted, s)
		}
	}

	var open []uint16
	for _, s := range counted {
		// Another port cannot stand for a translated one if no caller can reach it, like a debugger's.
		if slices.Contains(c.mu.rule.ports, s.Addr.Port()) || !isPrivate(s.Addr.Addr(), c.mu.network) {
			open = append(open, s.Addr.Port())
		}
	}
	res := c.mu.rule.judge(open, time.Now())
	for _, port := range c.mu.rule.awaited {
		if listener, ok := c.misplacedLocked(port, counted); ok {
			return refused("the command listens on %s, but the registered address %s refuses connections; "+
				"make it listen there, change --addr, or name a second port admin if no caller needs it",
				listener.Addr, c.mu.host)
		}
	}
	return res
}

// misplacedLocked returns one of a port's listeners, if connections to the registered address reach
// none of them and are refused.
func (c *portCheck) misplacedLocked(port uint16, listeners []sockets.Socket) (_ sockets.Socket, ok bool) {
	listeners = slices.DeleteFunc(slices.Clone(listeners), func(s sockets.Socket) bool { return s.Addr.Port() != port })
	if len(listeners) == 0 || len(c.mu.network) == 0 || slices.Contains(listeners, c.mu.translated[port]) {
		return sockets.Socket{}, false
	}
	for _, addr := range c.mu.network {
		if slices.ContainsFunc(listeners, func(s sockets.Socket) bool { return reaches(addr, s.Addr.Addr()) }) {
			return sockets.Socket{}, false
		}
	}

	listener := listeners[0]
	for _, addr := range c.mu.network {
		if !refuses(netip.AddrPortFrom(addr, port), listener.Addr.Addr()) {
			c.mu.translated[port] = listener
			return sockets.Socket{}, false
		}
	}
	return listener, true
}
