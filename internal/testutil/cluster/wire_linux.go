package cluster

import (
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A Wire is a simulated network between hosts in separate namespaces. Each host has a TUN device,
// and this process forwards or drops the packets. It replaces tc's netem, which the kernel may
// lack. Unlike a [Proxy], it affects all traffic, but it works only in a [Sandbox].
type Wire struct {
	t     *testing.T
	ports []*port
	rules [][]atomic.Pointer[Rule] // by sender and receiver; nil for no faults
	wg    sync.WaitGroup
	rng   struct {
		sync.Mutex
		*rand.Rand
	}
	carried, dropped, delayed, doubled atomic.Int64
}

// A port connects a host to the wire.
type port struct {
	ns  string // namespace name; empty for this process's namespace
	tun *os.File
	// busy is the time at which a slow link will have sent all of this port's queued packets. It is
	// guarded by the lock of Wire.rng.
	busy time.Time
}

// A Rule describes the faults in one direction between two hosts.
type Rule struct {
	Cut           bool
	Loss, Double  float64       // probabilities of dropping and of duplicating a packet
	Delay, Jitter time.Duration // Jitter is a random extra delay, which reorders packets
	Rate          int           // bytes per second; 0 for no limit
}

func (r Rule) String() string {
	var s []string
	if r.Loss > 0 {
		s = append(s, fmt.Sprintf("%.1f%% lost, %.1f%% doubled", 100*r.Loss, 100*r.Double))
	}
	if r.Delay > 0 {
		s = append(s, fmt.Sprintf("%v late, up to %v more", r.Delay.Round(time.Millisecond), r.Jitter.Round(time.Millisecond)))
	}
	if r.Rate > 0 {
		s = append(s, fmt.Sprintf("%d KiB/s", r.Rate>>10))
	}
	return strings.Join(s, ", ")
}

const (
	mtu = 9000
	// queueTime is the backlog at which a slow link starts to drop packets.
	queueTime = time.Second
)

// NewWire creates a namespace and a device for each host. Host 0 is this process. The seed
// determines which packets the rules affect. The wire is shut down when the test ends.
func NewWire(t *testing.T, seed uint64, hosts int) *Wire {
	t.Helper()
	w := &Wire{t: t, rules: make([][]atomic.Pointer[Rule], hosts)}
	t.Cleanup(w.close)
	w.rng.Rand = rand.New(rand.NewPCG(seed, 2))
	for i := range hosts {
		w.rules[i] = make([]atomic.Pointer[Rule], hosts)
		p := &port{}
		if i > 0 {
			p.ns = fmt.Sprintf("m%d", i)
			mustRun(t, "ip", "netns", "add", p.ns)
		}
		var err error
		p.tun, err = openTUN(p.ns)
		check(t, err)
		w.ports = append(w.ports, p)
		w.ip(i, "link set lo up")
		w.ip(i, "addr add "+w.Addr(i)+"/24 dev tun0")
		w.ip(i, fmt.Sprintf("link set tun0 mtu %d up", mtu))
	}
	for i := range w.ports {
		w.wg.Go(func() { w.carry(i) })
	}
	return w
}

// Addr returns the IP address of a host.
func (w *Wire) Addr(host int) string { return fmt.Sprintf("10.77.0.%d", host+1) }

// Enter returns the words that, before a command line, make it run on a host other than host 0.
func (w *Wire) Enter(host int) []string {
	return []string{"nsenter", "--net=/run/netns/" + w.ports[host].ns}
}

// Unplug takes a host's device down, and returns a function that brings it up again.
func (w *Wire) Unplug(host int) (heal func()) {
	w.ip(host, "link set tun0 down")
	return func() { w.ip(host, "link set tun0 up") }
}

// ip runs the ip command in a host's namespace.
func (w *Wire) ip(host int, args string) {
	w.t.Helper()
	if ns := w.ports[host].ns; ns != "" {
		args = "-n " + ns + " " + args
	}
	mustRun(w.t, "ip", strings.Fields(args)...)
}

// openTUN creates tun0 in a namespace. A device belongs to the namespace in which it was opened.
func openTUN(ns string) (*os.File, error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if ns != "" {
		own, err := os.Open("/proc/thread-self/ns/net")
		if err != nil {
			return nil, err
		}
		defer own.Close()
		other, err := os.Open("/run/netns/" + ns)
		if err != nil {
			return nil, err
		}
		defer other.Close()
		if err := unix.Setns(int(other.Fd()), unix.CLONE_NEWNET); err != nil {
			return nil, fmt.Errorf("enter namespace %s: %w", ns, err)
		}
		defer func() {
			if err := unix.Setns(int(own.Fd()), unix.CLONE_NEWNET); err != nil {
				runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
			}
		}()
	}
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("/dev/net/tun: %w", err)
	}
	req, err := unix.NewIfreq("tun0")
	if err == nil {
		req.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, req)
	}
	if err != nil {
		_ = unix.Close(fd)
		return nil, fmt.Errorf("make tun0 in namespace %q: %w", ns, err)
	}
	return os.NewFile(uintptr(fd), "tun0"), nil
}

// carry forwards one host's packets to the other hosts.
func (w *Wire) carry(from int) {
	buf := make([]byte, 1<<16)
	for {
		n, err := w.ports[from].tun.Read(buf)
		if err != nil {
			return // the device was closed
		}
		// The IPv4 destination is at offset 16, and its last byte identifies the host.
		if n < 20 || buf[0]>>4 != 4 {
			continue
		}
		to := int(buf[19]) - 1
		if to < 0 || to >= len(w.ports) || to == from {
			continue
		}
		w.forward(from, to, buf[:n])
	}
}

func (w *Wire) forward(from, to int, packet []byte) {
	r := w.rules[from][to].Load()
	if r == nil {
		w.carried.Add(1)
		_, _ = w.ports[to].tun.Write(packet) // fails if the device is down
		return
	}
	copies, delay := w.applyRule(r, w.ports[from], len(packet))
	switch {
	case copies == 0:
		w.dropped.Add(1)
		return
	case copies > 1:
		w.doubled.Add(1)
	}
	w.delayed.Add(1)
	packet = append([]byte(nil), packet...)
	for i := range copies {
		time.AfterFunc(delay+time.Duration(i)*time.Millisecond, func() {
			_, _ = w.ports[to].tun.Write(packet)
		})
	}
}

// applyRule returns how many copies of a packet to deliver, and their delay.
func (w *Wire) applyRule(r *Rule, from *port, size int) (copies int, delay time.Duration) {
	w.rng.Lock()
	defer w.rng.Unlock()
	if r.Cut || w.rng.Float64() < r.Loss {
		return 0, 0
	}
	delay = r.Delay
	if r.Jitter > 0 {
		delay += time.Duration(w.rng.Int64N(int64(r.Jitter)))
	}
	if r.Rate > 0 {
		now := time.Now()
		if from.busy.Before(now) {
			from.busy = now
		}
		wait := from.busy.Sub(now)
		if wait > queueTime {
			return 0, 0
		}
		from.busy = from.busy.Add(time.Duration(size) * time.Second / time.Duration(r.Rate))
		delay += wait
	}
	if w.rng.Float64() < r.Double {
		return 2, delay
	}
	return 1, delay
}

// Set applies r to packets that the hosts in from send to the hosts in to. It returns a function
// that removes the rule.
func (w *Wire) Set(r Rule, from, to []int) (heal func()) {
	each := func(r *Rule) {
		for _, a := range from {
			for _, b := range to {
				if a != b {
					w.rules[a][b].Store(r)
				}
			}
		}
	}
	each(&r)
	return func() { each(nil) }
}

// Both is like Set but applies r in both directions.
func (w *Wire) Both(r Rule, a, b []int) (heal func()) {
	there, back := w.Set(r, a, b), w.Set(r, b, a)
	return func() { there(); back() }
}

func (w *Wire) String() string {
	return fmt.Sprintf("%d packets carried as they came, %d late, %d doubled, %d dropped", w.carried.Load(), w.delayed.Load(), w.doubled.Load(), w.dropped.Load())
}

// close shuts the wire down. The namespaces are removed with the sandbox.
func (w *Wire) close() {
	for _, p := range w.ports {
		p.tun.Close()
	}
	w.wg.Wait()
}
