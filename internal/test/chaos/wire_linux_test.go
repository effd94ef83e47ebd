package chaos

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// A wire is a simulated network between hosts in separate namespaces. Each host has a TUN device,
// and this process forwards or drops the packets. It replaces tc's netem, which the kernel may
// lack.
type wire struct {
	ports []*port
	rules [][]atomic.Pointer[rule] // by sender and receiver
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
	ip  string
	tun *os.File
	// busy is the time at which a slow link will have sent all of this port's queued packets. It is
	// guarded by the lock of wire.rng.
	busy time.Time
}

// A rule describes the faults in one direction between two hosts. A nil rule means no faults.
type rule struct {
	cut           bool
	loss, double  float64       // probabilities of dropping and of duplicating a packet
	delay, jitter time.Duration // jitter is a random extra delay, which reorders packets
	rate          int           // bytes per second; 0 for no limit
}

func (r rule) String() string {
	var s []string
	if r.loss > 0 {
		s = append(s, fmt.Sprintf("%.1f%% lost, %.1f%% doubled", 100*r.loss, 100*r.double))
	}
	if r.delay > 0 {
		s = append(s, fmt.Sprintf("%v late, up to %v more", ms(r.delay), ms(r.jitter)))
	}
	if r.rate > 0 {
		s = append(s, fmt.Sprintf("%d KiB/s", r.rate>>10))
	}
	return strings.Join(s, ", ")
}

const (
	mtu = 9000
	// queueTime is the backlog at which a slow link starts to drop packets.
	queueTime = time.Second
)

// newWire creates a namespace and a device for each host. Host 0 is this process.
func newWire(seed uint64, hosts int) (*wire, error) {
	w := &wire{rules: make([][]atomic.Pointer[rule], hosts)}
	w.rng.Rand = rand.New(rand.NewPCG(seed, 2))
	for i := range hosts {
		w.rules[i] = make([]atomic.Pointer[rule], hosts)
		p := &port{ip: fmt.Sprintf("10.77.0.%d", i+1)}
		if i > 0 {
			p.ns = fmt.Sprintf("m%d", i)
			if err := command("ip", "netns", "add", p.ns); err != nil {
				return w, err
			}
		}
		var err error
		if p.tun, err = openTUN(p.ns); err != nil {
			return w, err
		}
		w.ports = append(w.ports, p)
		for _, args := range []string{"link set lo up", "addr add " + p.ip + "/24 dev tun0", fmt.Sprintf("link set tun0 mtu %d up", mtu)} {
			if err := w.ip(i, args); err != nil {
				return w, err
			}
		}
	}
	for i := range w.ports {
		w.wg.Go(func() { w.carry(i) })
	}
	return w, nil
}

// ip runs the ip command in a host's namespace.
func (w *wire) ip(host int, args string) error {
	all := strings.Fields(args)
	if ns := w.ports[host].ns; ns != "" {
		all = append([]string{"-n", ns}, all...)
	}
	return command("ip", all...)
}

func command(name string, args ...string) error {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, out)
	}
	return nil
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
		unix.Close(fd)
		return nil, fmt.Errorf("make tun0 in namespace %q: %w", ns, err)
	}
	return os.NewFile(uintptr(fd), "tun0"), nil
}

// carry forwards one host's packets to the other hosts.
func (w *wire) carry(from int) {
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

func (w *wire) forward(from, to int, packet []byte) {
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
func (w *wire) applyRule(r *rule, from *port, size int) (copies int, delay time.Duration) {
	w.rng.Lock()
	defer w.rng.Unlock()
	if r.cut || w.rng.Float64() < r.loss {
		return 0, 0
	}
	delay = r.delay
	if r.jitter > 0 {
		delay += time.Duration(w.rng.Int64N(int64(r.jitter)))
	}
	if r.rate > 0 {
		now := time.Now()
		if from.busy.Before(now) {
			from.busy = now
		}
		wait := from.busy.Sub(now)
		if wait > queueTime {
			return 0, 0
		}
		from.busy = from.busy.Add(time.Duration(size) * time.Second / time.Duration(r.rate))
		delay += wait
	}
	if w.rng.Float64() < r.double {
		return 2, delay
	}
	return 1, delay
}

// set applies r to packets that the hosts in from send to the hosts in to. It returns a function
// that removes the rule.
func (w *wire) set(r rule, from, to []int) (heal func()) {
	each := func(r *rule) {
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

// both is like set but applies r in both directions.
func (w *wire) both(r rule, a, b []int) (heal func()) {
	there, back := w.set(r, a, b), w.set(r, b, a)
	return func() { there(); back() }
}

func (w *wire) String() string {
	return fmt.Sprintf("%d packets carried as they came, %d late, %d doubled, %d dropped", w.carried.Load(), w.delayed.Load(), w.doubled.Load(), w.dropped.Load())
}

// close shuts the wire down. The namespaces are removed with the sandbox.
func (w *wire) close() {
	for _, p := range w.ports {
		if p.tun != nil {
			p.tun.Close()
		}
	}
	w.wg.Wait()
}
