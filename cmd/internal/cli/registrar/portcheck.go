package registrar

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/procinfo"
	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/process/sockets"
	"github.com/musterhq/muster/internal/registry"
	lib "github.com/musterhq/muster/registrar"
)

const (
	// listenWait is how long a command that listens nowhere gets no traffic. Its port may be nominal,
	// or translated in a way that the socket table does not show.
	listenWait = time.Minute
	// placeholderWait replaces listenWait once the command itself is sleep(1). It then starts nothing
	// more, and probably only holds the registration.
	placeholderWait = 20 * time.Second
	// The socket table is read every portPoll. While a port is awaited, the gaps grow to that from a
	// tenth of it.
	portPoll = time.Second
)

// A portRule decides from a command's listeners whether it gets traffic. It does no I/O.
type portRule struct {
	ports    []uint16        // the registered TCP ports
	awaited  []uint16        // those that must listen before the command gets traffic
	listened map[uint16]bool // those that have listened
	since    time.Time       // when the wait for a listener began
	sleeps   bool            // see placeholderWait
}

// judge returns the result for the ports that listen now. These are the registered ports that
// accept connections, and the command's other ports.
func (r *portRule) judge(open []uint16, now time.Time) probe.Result {
	// Another port may stand for a translated one, but it may also be a temporary one of a command
	// whose port is nominal. So when it closes, the wait begins anew.
	other := slices.IndexFunc(open, func(p uint16) bool { return !slices.Contains(r.ports, p) })
	if r.since.IsZero() || other >= 0 {
		r.since = now
	}
	wait := listenWait
	if r.sleeps {
		wait = placeholderWait
	}
	for _, p := range r.ports {
		r.listened[p] = r.listened[p] || slices.Contains(open, p)
	}

	result := func(status registry.Status, format string, arg any) probe.Result {
		return probe.Result{Status: status, Output: fmt.Sprintf(format, arg), Refused: !status.Serving()}
	}
	closed := slices.IndexFunc(r.ports, func(p uint16) bool { return r.listened[p] && !slices.Contains(open, p) })
	missing := slices.IndexFunc(r.awaited, func(p uint16) bool { return !r.listened[p] })
	switch {
	case closed >= 0:
		return result(registry.StatusCritical, "port %d has closed", r.ports[closed])
	case missing < 0:
		return result(registry.StatusPassing, "port %d listens", r.awaited[0])
	case other >= 0:
		return result(registry.StatusPassing, "the command listens on port %d", open[other])
	case now.Sub(r.since) < wait:
		return result(registry.StatusCritical,
			"nothing listens on port %d yet; if it is nominal, add --check exec:true", r.awaited[missing])
	}
	return result(registry.StatusPassing, "nothing listens on port %d, so it is taken as nominal", r.awaited[missing])
}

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
		held    []sockets.Socket // the command's listeners, as last searched for
		last    probe.Result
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
	c.mu.rule = rule
	c.earlier, err = sockets.Listeners()
	if _, noProc := os.Stat("/proc/self/fd"); rule.ports == nil || cmp.Or(err, noProc) != nil {
		return nil
	}
	return c
}

// probe runs the check.
func (c *portCheck) probe(_ context.Context, check registry.Check) probe.Result {
	host, _, _ := net.SplitHostPort(check.Target)
	ip, err := netip.ParseAddr(host)
	isLocal := err != nil || sockets.IsLocal(ip)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.host, c.mu.isLocal = host, isLocal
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
		all, known := procinfo.List()
		processes := offspring(all, os.Getpid())
		c.mu.held, c.mu.rule.sleeps = c.commandListeners(table, processes, known), isSleep(processes)
		c.mu.last = c.judgeLocked(table)
	}
	return c.mu.last
}

// judgeLocked applies the rule to the command's ports, and to the registered ports on which something
// else listens for it, such as a container engine. Another copy's listener at another address does
// not count.
func (c *portCheck) judgeLocked(table []sockets.Socket) probe.Result {
	var open []uint16
	var onPorts []netip.AddrPort // the listeners that count for a registered port
	rule := &c.mu.rule
	for _, s := range c.mu.held {
		open = append(open, s.Addr.Port())
		if slices.Contains(rule.ports, s.Addr.Port()) {
			onPorts = append(onPorts, s.Addr)
		}
	}

	registered, _ := netip.ParseAddr(c.mu.host)
	for _, s := range table {
		if !slices.Contains(rule.ports, s.Addr.Port()) {
			continue
		}
		// A remote address may be translated to this host, but hardly to an older listener.
		ip, mayArrive := s.Addr.Addr(), c.mu.isLocal || !slices.Contains(c.earlier, s)
		if ip == registered.WithZone("") || (ip.IsUnspecified() && mayArrive) {
			open, onPorts = append(open, s.Addr.Port()), append(onPorts, s.Addr)
		}
	}

	// The table does not show whether a listener's address is a mistake or the target of a
	// translation. So that address only changes the output.
	res := rule.judge(open, time.Now())
	isDirect := func(l netip.AddrPort) bool { return !c.mu.isLocal || !cannotReach(registered, l.Addr()) }
	if res.Status.Serving() && len(onPorts) > 0 && !slices.ContainsFunc(onPorts, isDirect) {
		res.Output = fmt.Sprintf("the command listens on %s, so connections to the registered address "+
			"need a proxy or address translation", onPorts[0])
	}
	return res
}

// cannotReach reports whether untranslated connections to a local address miss a listener.
func cannotReach(local, listener netip.Addr) bool {
	local = local.Unmap()
	return local.IsGlobalUnicast() && (listener.IsLoopback() || local.Is6() && listener.Is4())
}

// commandListeners returns the listeners of the command's processes, in any network namespace. If
// some cannot be inspected, as after a change of user, each new listener may be theirs.
func (c *portCheck) commandListeners(table []sockets.Socket, of []procinfo.Process, known bool) []sockets.Socket {
	var found []sockets.Socket
	for _, p := range of {
		held, err := sockets.HeldBy(p.ID, slices.Concat(table, sockets.ForeignListeners(p.ID)))
		found = append(found, held...)
		known = known && (!errors.Is(err, fs.ErrPermission) || !p.Running())
	}
	if known {
		return found
	}

	own, _ := sockets.HeldBy(sockets.Self, table) // for metrics and the API
	for _, s := range table {
		if !slices.Contains(c.earlier, s) && !slices.Contains(own, s) {
			found = append(found, s)
		}
	}
	return found
}

// isSleep reports whether the command, which is the first of its processes, is sleep(1).
func isSleep(processes []procinfo.Process) bool {
	byID := func(a, b procinfo.Process) int { return cmp.Compare(a.ID, b.ID) }
	return len(processes) > 0 && slices.MinFunc(processes, byID).Name == "sleep"
}

// offspring returns the descendants of a process, and the orphans in the groups that those lead.
func offspring(all []procinfo.Process, root int) (found []procinfo.Process) {
	isFound := map[int]bool{}
	for before := -1; before < len(found); {
		before = len(found)
		for _, p := range all {
			if !isFound[p.ID] && (p.Parent == root || isFound[p.Parent] || isFound[p.Group]) {
				isFound[p.ID], found = true, append(found, p)
			}
		}
	}
	return found
}
