package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// A network gives each member a host: a network namespace that is linked to this process's
// namespace, which routes between the hosts. Host i has the address 10.77.i.2. Unlike a proxy, the
// router can drop packets without acknowledging them, and knows which member opened a connection.
type network struct{ hosts []networkHost }

// A networkHost is a namespace that lasts until its holder's input is closed, at the latest by the
// exit of this process.
type networkHost struct {
	holder *exec.Cmd
	in     io.Closer
}

// enter returns the words that, before a command line, make it run on the host as the same process.
func (h networkHost) enter() []string {
	return []string{"nsenter", fmt.Sprintf("--net=/proc/%d/ns/net", h.holder.Process.Pid)}
}

// inNewNamespace reports whether this process's network is as the kernel creates it, with only a
// loopback device, which is down. No other program can be using such a network.
func inNewNamespace() bool {
	devices, err := net.Interfaces()
	return err == nil && len(devices) == 1 && devices[0].Flags&(net.FlagLoopback|net.FlagUp) == net.FlagLoopback
}

// openNetwork creates n hosts. It changes this process's namespace, so the caller must have
// checked inNewNamespace.
func openNetwork(ctx context.Context, n int) (*network, error) {
	if err := os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0); err != nil {
		return nil, err
	}
	nw := &network{}
	for range n {
		if err := nw.addHost(ctx); err != nil {
			nw.close()
			return nil, err
		}
	}
	return nw, nil
}

func (n *network) addHost(ctx context.Context) error {
	holder := exec.Command("unshare", "--net", "sh", "-c", "echo; exec cat")
	holder.Stderr, holder.SysProcAttr = os.Stderr, ownGroup()
	in, out, err := startPiped(holder)
	if err != nil {
		return err
	}
	i, host := len(n.hosts), networkHost{holder, in}
	n.hosts = append(n.hosts, host)

	// The holder prints its line once the namespace exists.
	if _, err := out.Read(make([]byte, 1)); err != nil {
		return fmt.Errorf("create a network namespace: %w", err)
	}
	err = runIP(ctx, nil, fmt.Sprintf(`link add host%[1]d type veth peer name eth0 netns %[2]d
		address add 10.77.%[1]d.1/24 dev host%[1]d
		link set host%[1]d up`, i, holder.Process.Pid))
	if err != nil {
		return err
	}
	return runIP(ctx, host.enter(), fmt.Sprintf(`link set lo up
		address add 10.77.%[1]d.2/24 dev eth0
		link set eth0 up
		route add default via 10.77.%[1]d.1`, i))
}

// newCluster prepares a cluster with one member on each host.
func (n *network) newCluster(kind, binary, dir string) ([]*serverProcess, error) {
	var addrs []string
	for _, port := range []int{2379, 2380, 8600} {
		for i := range n.hosts {
			addrs = append(addrs, fmt.Sprintf("10.77.%d.2:%d", i, port))
		}
	}
	members, err := newClusterAt(kind, binary, dir, -1, addrs)
	for i, s := range members {
		s.args = slices.Concat(n.hosts[i].enter(), s.args)
		if kind == kindMuster {
			s.args = append(s.args, "--allow-insecure") // for plain HTTP beyond the loopback device
		}
	}
	return members, err
}

// cut silently drops the packets between a member and the other hosts. The router's own packets,
// and so those of the clients, still pass.
func (n *network) cut(ctx context.Context, s *serverProcess) error {
	return n.changeRules(ctx, "add", s)
}

// reconnect ends a cut.
func (n *network) reconnect(ctx context.Context, s *serverProcess) error {
	return n.changeRules(ctx, "delete", s)
}

func (n *network) changeRules(ctx context.Context, verb string, s *serverProcess) error {
	member, _, _ := strings.Cut(s.addr, ":")
	var rules strings.Builder
	for i := range n.hosts {
		if peer := fmt.Sprintf("10.77.%d.2", i); peer != member {
			fmt.Fprintf(&rules, "rule %s from %s to %s blackhole\n", verb, member, peer)
			fmt.Fprintf(&rules, "rule %s from %s to %s blackhole\n", verb, peer, member)
		}
	}
	return runIP(ctx, nil, rules.String())
}

// close removes the hosts, whose members must have exited.
func (n *network) close() {
	for _, h := range n.hosts {
		h.in.Close()
		_ = h.holder.Wait() // addHost has reported a holder that failed
	}
}

// runIP runs each line of commands with ip, on the host that enter selects, or else in this
// process's namespace.
func runIP(ctx context.Context, enter []string, commands string) error {
	args := slices.Concat(enter, []string{"ip", "-batch", "-"})
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Stdin = strings.NewReader(commands + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("configure the network with ip: %w: %s", err, bytes.TrimSpace(out))
	}
	return nil
}
