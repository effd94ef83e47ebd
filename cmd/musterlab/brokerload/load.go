package brokerload

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/load/histogram"
)

// A role is a number of programs, each with one connection and the same number of goroutines.
type role struct{ programs, goroutines int }

// A load is one row of the comparison.
type load struct {
	name, about        string
	kind               Kind
	senders, receivers role
	// single sends each message only when the previous one has arrived, and compares their delays.
	single bool
	// secure gives the cluster a [PKI]. large sends messages of largeSize, whatever --size says.
	secure, large bool
	// goals holds the goal for the ratio by the number of members. If it is nil, the goal is the
	// ratio of the last release.
	goals map[int]float64
}

var loads = []load{
	{
		name: "shared", about: "50 callers share one Topic",
		senders: role{1, 50}, receivers: role{1, 1}, goals: goals(3, 1.5),
	},
	{
		name: "programs", about: "50 programs publish",
		senders: role{50, 1}, receivers: role{1, 1}, goals: goals(1.5, 1.5),
	},
	{
		name: "secure", about: "the same over mutual TLS, with a user for each program", secure: true,
		senders: role{50, 1}, receivers: role{1, 1}, goals: goals(1.5, 2),
	},
	{
		name: "cursor", about: "50 programs publish, and the subscriber has a cursor", kind: Cursor,
		senders: role{50, 1}, receivers: role{1, 1}, goals: goals(1.5, 1.5),
	},
	{
		name: "large", about: "200 programs publish messages of 256 KiB", large: true,
		senders: role{200, 1}, receivers: role{1, 1}, goals: goals(1.5, 1.5),
	},
	{
		name: "fanout", about: "one publisher, 100 subscribers",
		senders: role{1, 1}, receivers: role{100, 1}, goals: goals(0.8, 1),
	},
	{
		name: "queue", about: "10 programs put, 50 programs work", kind: Queue,
		senders: role{10, 1}, receivers: role{50, 1},
	},
	{
		name: "queue-shared", about: "50 callers share one Queue, 50 programs work", kind: Queue,
		senders: role{1, 50}, receivers: role{50, 1},
	},
	{
		name: "delay", about: "median delay of a single message", single: true,
		senders: role{1, 1}, receivers: role{1, 1},
	},
}

func goals(one, three float64) map[int]float64 { return map[int]float64{1: one, 3: three} }

const largeSize = 256 << 10

// limits returns how many messages a topic keeps, and how far the senders may be ahead of the slowest
// receiver. The second is lower, so no message is trimmed before it arrives.
func (l load) limits() (retained int64, pending int) {
	switch {
	case l.large:
		return 500, 250
	case l.single:
		return 10_000, 1
	}
	return 10_000, 2000
}

// A result holds the figures of one run.
type result struct {
	// figure is the number of messages per second, or the median delay in µs for a single load.
	figure float64
	// serverCPU and clientCPU are in µs per message.
	serverCPU, clientCPU float64
}

// A run is one execution of a load on a new channel.
type run struct {
	load
	*options
	cluster *cluster
	round   int

	programs int // connected so far
	ledger   *ledger
	sends    []func(context.Context, []byte) error // one for each caller
	fail     context.CancelCauseFunc
}

// measure connects the load's programs, warms them up and measures them.
func (r *run) measure(ctx context.Context) (result, error) {
	retained, window := r.limits()
	ch := Channel{fmt.Sprint(Prefix, r.round), r.kind, retained}
	addrs, err := r.cluster.create(ctx, ch)
	if err == nil && r.secure && r.round == 0 {
		err = r.cluster.addUsers(ctx, addrs)
	}
	if err != nil {
		return result{}, err
	}
	senders, err := r.connect(ctx, r.senders, addrs, r.round)
	defer closeAll(senders)
	if err != nil {
		return result{}, err
	}
	receivers, err := r.connect(ctx, r.receivers, addrs, 2*r.round)
	defer closeAll(receivers)
	if err != nil {
		return result{}, err
	}

	copies := len(receivers)
	if r.kind == Queue {
		copies = 1
	}
	r.ledger = newLedger(copies, window)
	for _, c := range senders {
		send := c.Sender(ch)
		for range r.senders.goroutines {
			r.sends = append(r.sends, send)
		}
	}

	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, r.fail = context.WithCancelCause(ctx)
	defer r.fail(nil)
	for _, c := range receivers {
		wg.Go(func() { r.receive(ctx, c, ch) })
	}
	if _, err := r.send(ctx, r.duration/5); err != nil {
		return result{}, err
	}
	return r.sample(ctx)
}

// connect opens the connections of a role. Several programs get all addresses, among which both
// client libraries choose at random. A lone program gets the address with the given index, because
// its result depends on whether that server is the leader.
func (r *run) connect(ctx context.Context, ro role, addrs []string, index int) (clients []Client, err error) {
	if ro.programs == 1 {
		addrs = []string{addrs[index%len(addrs)]}
	}
	for range ro.programs {
		c, err := r.cluster.connectAs(ctx, userName(r.programs), addrs)
		if err != nil {
			return clients, err
		}
		clients = append(clients, c)
		r.programs++
	}
	return clients, nil
}

func closeAll(clients []Client) {
	for _, c := range clients {
		_ = c.Close()
	}
}

func (r *run) receive(ctx context.Context, c Client, ch Channel) {
	var last map[int]uint64
	if r.kind != Queue {
		last = map[int]uint64{}
	}
	err := c.Receive(ctx, ch, func(value []byte) {
		if err := r.ledger.receive(value, last); err != nil {
			r.fail(err)
		}
	})
	r.fail(cmp.Or(err, errors.New("a receiver stopped")))
}

// send sends messages for the duration d, waits until all have arrived, and returns their delays.
func (r *run) send(ctx context.Context, d time.Duration) (*histogram.Histogram, error) {
	ctx, cancel := context.WithTimeout(ctx, d+timeout)
	defer cancel()
	sending, stop := context.WithTimeout(ctx, d)
	defer stop()
	template := make([]byte, r.size)
	if r.large {
		template = make([]byte, largeSize)
	}
	_, _ = rand.Read(template)

	var wg sync.WaitGroup
	for caller, send := range r.sends {
		wg.Go(func() {
			next := func() []byte { return r.ledger.next(sending, caller, template) }
			for value := next(); value != nil; value = next() {
				if err := send(ctx, value); err != nil {
					r.fail(err)
				}
			}
		})
	}
	wg.Wait()
	delays, err := r.ledger.settle(ctx)
	return delays, cmp.Or(err, context.Cause(ctx))
}

func (r *run) sample(ctx context.Context) (result, error) {
	var profiler sync.WaitGroup
	var profileErr error
	if r.profiles != "" {
		name := fmt.Sprintf("%s-%d-%s-round%d", r.name, len(r.cluster.servers), r.cluster.Name(), r.round)
		profiler.Go(func() { profileErr = r.cluster.profile(ctx, filepath.Join(r.profiles, name), r.duration) })
	}

	began := time.Now()
	serversBefore, clientsBefore := r.cluster.cpu()
	delays, err := r.send(ctx, r.duration)
	elapsed := time.Since(began)
	servers, clients := r.cluster.cpu()
	profiler.Wait()
	if err := cmp.Or(err, profileErr); err != nil {
		return result{}, err
	}

	n := float64(delays.Count())
	res := result{n / elapsed.Seconds(), micros(servers-serversBefore) / n, micros(clients-clientsBefore) / n}
	if r.single {
		res.figure = micros(delays.Quantile(0.5))
	}
	return res, nil
}

func micros(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }
