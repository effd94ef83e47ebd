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
	// goals holds the goal for the ratio by the number of members. If it is nil, the goal is the
	// ratio of the last release.
	goals map[int]float64
}

var loads = []load{
	{"shared", "50 callers share one Topic", Topic, role{1, 50}, role{1, 1}, false, goals(3, 1.5)},
	{"programs", "50 programs publish", Topic, role{50, 1}, role{1, 1}, false, goals(1.5, 1)},
	{"cursor", "the same, and the subscriber has a cursor", Cursor, role{50, 1}, role{1, 1}, false, goals(1.5, 1)},
	{"fanout", "one publisher, 100 subscribers", Topic, role{1, 1}, role{100, 1}, false, goals(0.8, 1)},
	{"queue", "10 programs put, 50 programs work", Queue, role{10, 1}, role{50, 1}, false, nil},
	{"queue-shared", "50 callers share one Queue, 50 programs work", Queue, role{1, 50}, role{50, 1}, false, nil},
	{"delay", "median delay of a single message", Topic, role{1, 1}, role{1, 1}, true, nil},
}

func goals(one, three float64) map[int]float64 { return map[int]float64{1: one, 3: three} }

// maxPending is how far the senders may be ahead of the slowest receiver. It is below [Retained], so
// no message is trimmed before it arrives.
const maxPending = 2000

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

	ledger *ledger
	sends  []func(context.Context, []byte) error // one for each caller
	fail   context.CancelCauseFunc
}

// measure connects the load's programs, warms them up and measures them.
func (r *run) measure(ctx context.Context) (result, error) {
	ch := Channel{fmt.Sprint("bench", r.round), r.kind}
	addrs, err := r.cluster.create(ctx, ch)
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

	copies, window := len(receivers), maxPending
	if r.kind == Queue {
		copies = 1
	}
	if r.single {
		window = 1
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
		c, err := r.cluster.Connect(ctx, addrs)
		if err != nil {
			return clients, err
		}
		clients = append(clients, c)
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
