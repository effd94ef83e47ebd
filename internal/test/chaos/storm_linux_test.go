package chaos

import (
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A storm injects every kind of fault into a cluster that is under load and runs in Linux
// namespaces.
type storm struct {
	*load
	rng     *rand.Rand
	wire    *testcluster.Wire
	small   *member // the member whose disk can be filled
	disk    volume
	filling string
	killed  map[killed]int
	effects map[string]*effect // by kind of fault
	strain  *strain
}

// An effect holds the measurements for one kind of fault.
type effect struct {
	outages []time.Duration // durations of the periods in which no write was acknowledged
	// The field "back" holds the times from the end of a fault until all members were ready. This
	// is not measured for every fault.
	back []time.Duration
	busy int // measurements discarded because the machine was overloaded
}

// recoveryTime is the time within which all members must be ready after a fault ends, no matter how
// long the fault lasted. The limit does not apply if the machine is overloaded.
const recoveryTime = 15 * time.Second

// logf prints a progress message immediately.
func (s *storm) logf(format string, args ...any) {
	fmt.Printf("%7.1fs  %s\n", s.now().Seconds(), fmt.Sprintf(format, args...))
}

func TestStormOfFaultsInNamespaces(t *testing.T) {
	slot.Parallel(t)
	seed := seed()
	if !sandbox(t, seed) {
		return
	}
	kinds, err := matchingFaults(*onlyFlag)
	if err != nil {
		t.Fatal(err)
	}
	length := *stormTime
	if length == 0 {
		length = 12 * time.Second
	}
	fmt.Printf("chaos for %v, seed %d\n", length, seed)
	s := startStorm(t, seed)
	watch := &soak{load: s.load}
	before := make([]usage, len(s.members))
	for i, m := range s.members {
		// /readyz succeeds before the member has started the goroutines of its registry.
		s.cluster.await("the registry is served", func() error {
			_, err := m.get(s.cluster.ctx, "/v1/services")
			return err
		})
		s.cluster.await("the metrics are served", func() (err error) {
			before[i], err = m.usage(s.cluster.ctx)
			return err
		})
	}
	s.startClients(rates{pace: 20 * time.Millisecond, ballast: 64 << 10, ballastPace: 25 * time.Millisecond})
	s.wg.Go(func() { watch.watch(s.load.ctx) })
	s.strain = &strain{begun: s.began}
	s.wg.Go(func() { s.strain.watch(s.load.ctx) })

	// The first phase terminates no process, because a restart would hide resource leaks.
	began := s.now()
	half := began + length*2/5
	gentle := slices.DeleteFunc(slices.Clone(kinds), func(f fault) bool { return f.lethal })
	if len(gentle) == len(kinds) {
		half = began + length
	}
	s.injectFaults(half, gentle)
	flatUntil := s.now()
	if len(gentle) < len(kinds) {
		s.logf("from now on processes are ended too")
		s.injectFaults(began+length, kinds)
	}
	s.logf("no more faults")

	v := s.verify()
	flat := watch.flat(v, began, flatUntil)
	s.closeClients()
	rest := watch.atRest(v, before)
	s.checkRecoveries(v)
	s.judge(v)
	fmt.Printf("\nchaos, seed %d: %s\n%s\nmembers: %s\n         %s\nwire:    %v\n", seed, result(t), s.report(v), flat, rest, s.wire)
	s.reportFaults()
}

// matchingFaults returns the kinds of fault whose names match the pattern.
func matchingFaults(only string) ([]fault, error) {
	match, err := regexp.Compile(only)
	if err != nil {
		return nil, fmt.Errorf("-faults: %w", err)
	}
	kinds := slices.DeleteFunc(faults(), func(f fault) bool { return !match.MatchString(f.name) })
	if len(kinds) == 0 {
		return nil, fmt.Errorf("-faults: no kind of fault matches %q", only)
	}
	return kinds, nil
}

func result(t *testing.T) string {
	if t.Failed() {
		return "FAILED"
	}
	return "all well"
}

// startStorm bootstraps a cluster in Linux namespaces. Each member has its own clocks.
func startStorm(t *testing.T, seed uint64) *storm {
	t.Helper()
	s := &storm{
		rng: rand.New(rand.NewPCG(seed, 1)), disk: newVolume(t), filling: strings.Repeat("x", 512<<10),
		killed: map[killed]int{}, effects: map[string]*effect{},
	}
	const members = 3
	s.wire = testcluster.NewWire(t, seed, 1+members)
	var hosts []host
	for i := 1; i <= members; i++ {
		hosts = append(hosts, host{ip: s.wire.Addr(i), wrap: s.wire.Enter(i), offset: s.offset()})
	}
	small := s.rng.IntN(members)
	hosts[small].dir = s.disk.dir + "/data"
	c := startCluster(t, hosts)
	s.load = newLoad(c, seed)
	s.small = c.members[small]
	for _, m := range c.members {
		s.must(m.hasOwnClock())
	}
	return s
}

// hasOwnClock checks that the member's process is in its own time namespace. The check is needed
// because, before Linux 6.3, only the children of a process entered the time namespace that it
// created.
func (m *member) hasOwnClock() error {
	own, err := os.Readlink("/proc/self/ns/time")
	if err != nil {
		return err
	}
	its, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/time", m.Current().Cmd.Process.Pid))
	if err == nil && its == own {
		err = fmt.Errorf("%s shares our clocks: a kernel with time namespaces is needed, 6.3 or later", m.Name)
	}
	return err
}

// injectFaults injects faults until the given time, sometimes two at once. Every kind occurs once
// before any kind repeats.
func (s *storm) injectFaults(until time.Duration, kinds []fault) {
	var deck []fault
	for len(kinds) > 0 && s.now() < until {
		if len(deck) == 0 {
			deck = slices.Clone(kinds)
			s.rng.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
		}
		f := deck[0]
		deck = deck[1:]
		var besides *fault
		if f.lasting && s.rng.IntN(3) == 0 {
			if i := slices.IndexFunc(deck, func(f fault) bool { return !f.alone && !f.lasting }); i >= 0 {
				besides = &deck[i]
				s.runFault(f, besides)
				deck = slices.Delete(deck, i, i+1)
				continue
			}
		}
		s.runFault(f, nil)
	}
}

// runFault injects f, optionally overlapped with a second fault, and handles the recovery.
func (s *storm) runFault(f fault, besides *fault) {
	from := s.now()
	what, end := f.begin(s)
	s.logf("%s: %s", f.name, what)
	switch {
	case f.hold > 0:
		s.pause(f.hold)
	case f.lasting:
		s.pause(300*time.Millisecond + s.upTo(5*time.Second))
	}
	name := f.name
	if besides != nil {
		name = "two faults at once"
		what, endOther := besides.begin(s)
		s.logf("  and %s: %s", besides.name, what)
		s.pause(s.upTo(3 * time.Second))
		endOther()
	}
	end()
	healed := s.now()
	if s.effects[name] == nil {
		s.effects[name] = &effect{}
	}
	e := s.effects[name]
	s.awaitWrites()
	outage := s.outage(from)
	text, back := "", time.Duration(0)
	// Three times out of four, wait until all members are ready before the next fault.
	if s.rng.IntN(4) > 0 {
		s.awaitReady(s.members...)
		back = s.now() - healed
		text = fmt.Sprintf(", then all ready after %v", ms(back))
	}
	if late := s.strain.since(from); late > strained {
		e.busy++
		text += fmt.Sprintf(" (doesn't count: the machine is too busy, timers are %v late)", ms(late))
	} else {
		e.outages = append(e.outages, outage)
		if back > 0 {
			e.back = append(e.back, back)
		}
	}
	s.logf("  over after %v; longest time without a write %v%s", ms(healed-from), ms(outage), text)
	s.pause(s.upTo(time.Second))
}

// checkRecoveries checks the recovery times against recoveryTime.
func (s *storm) checkRecoveries(v *verdict) {
	for _, name := range sortedKeys(s.effects) {
		for _, d := range s.effects[name].back {
			v.checked("recoveries in time", d <= recoveryTime, "after %q all members were ready within %v, want %v", name, ms(d), recoveryTime)
		}
	}
}

func (s *storm) reportFaults() {
	fmt.Println("faults: how often, longest time without an acknowledged write (median, most), then until all members were ready (median, most);\nin brackets how often the machine was too busy for times to count")
	times := func(d []time.Duration) string {
		if len(d) == 0 {
			return fmt.Sprintf("%8s %8s", "-", "-")
		}
		return fmt.Sprintf("%8v %8v", ms(median(d)), ms(slices.Max(d)))
	}
	for _, name := range sortedKeys(s.effects) {
		e := s.effects[name]
		fmt.Printf("  %4d (%d)  %-38s %s %s\n", len(e.outages)+e.busy, e.busy, name, times(e.outages), times(e.back))
	}
}
