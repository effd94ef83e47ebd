package simtest

import (
	"flag"
	"slices"
	"testing"
	"time"
)

// votersNow returns the hosts that are voters according to the committed history.
func (w *World) votersNow() (hosts []*member) {
	for _, p := range w.oracle.roster.members {
		if m := w.memberOf(p.ID); m != nil && !m.retired && !p.IsLearner {
			hosts = append(hosts, m)
		}
	}
	return hosts
}

// selfJoining returns options for a run that wipes the disk of each host in turn. Each host is
// restarted with the same name, URL and --join list. Meanwhile the clients keep working, and the
// faults chosen by the seed may occur.
func selfJoining(seed uint64, faults bool) func(*Options) {
	return func(o *Options) {
		o.Seed, o.Members, o.Clients, o.Duration, o.shape, o.think = seed, 3, 4, 60*time.Second, small(), 50*time.Millisecond
		list := []string{"http://m0:2380", "http://m1:2380", "http://m2:2380"}
		o.script = func(w *World) {
			campaign(w)
			if faults {
				w.after(time.Second, w.nextFault)
			}
			var lose func(i int)
			lose = func(i int) {
				if i == 6 {
					return
				}
				host := w.net.at[list[i%3]]
				// The next host is wiped only after the previous promotion has been acknowledged.
				if voters := w.votersNow(); w.operator.pending > 0 || len(voters) < 3 || !slices.Contains(voters, host) || !w.operator.canLose(host) {
					w.after(500*time.Millisecond, func() { lose(i) })
					return
				}
				host.retire()
				next := w.newSelfJoiner(list[i%3], host.cfg.Name, list...)
				next.startIn(w.between(0, 2*time.Second))
				w.stats.Seen["disk lost"]++
				w.after(4*time.Second, func() { lose(i + 1) })
			}
			w.after(3*time.Second, func() { lose(0) })
		}
	}
}

func TestWipedHostRejoinsAutomatically(t *testing.T) {
	w := mustRun(t, selfJoining(1, false))
	if w.stats.Seen["disk lost"] < 4 || len(w.votersNow()) != 3 {
		t.Errorf("%d voters after %v", len(w.votersNow()), w.stats.Seen)
	}
}

var visitorSeeds = flag.Uint64("visitor-seeds", 5, "number of seeds to run with self-joining hosts")

func TestHostsSelfJoinUnderFaults(t *testing.T) {
	lost := int64(0)
	for seed := range *visitorSeeds {
		opts := Options{}
		selfJoining(seed+1000, true)(&opts)
		w := prepare(t, opts)
		if err := w.run(); err != nil {
			t.Errorf("seed %d: %v", opts.Seed, err)
		}
		lost += w.stats.Seen["disk lost"]
	}
	if lost < int64(*visitorSeeds) {
		t.Errorf("only %d hosts lost their disks in %d runs", lost, *visitorSeeds)
	}
}

// The first host in the list bootstraps the cluster after all others have reported that they have
// no data.
func TestEmptyHostsBootstrapExactlyOneCluster(t *testing.T) {
	list := []string{"http://m0:2380", "http://h1:2380", "http://h2:2380"}
	w := prepare(t, Options{
		Seed: 1, Members: 1, Clients: 1, Duration: 25 * time.Second, shape: small(), think: 20 * time.Millisecond,
		script: func(w *World) {
			first := w.members[0]
			w.newSelfJoiner(list[1], "h1", list...).startIn(2 * time.Second)
			w.after(3*time.Second, func() {
				if first.up() {
					w.fail("%s bootstrapped a cluster without knowing the state of another host", first.name)
				}
				w.newSelfJoiner(list[2], "h2", list...).startIn(0)
			})
		},
	})
	w.onMember = func(m *member) {
		if m.slot == 0 {
			m.cfg.JoinPeers, m.cfg.Visitor = list, "v0"
		}
	}
	if err := w.run(); err != nil {
		t.Fatal(err)
	}
	if n := len(w.votersNow()); n != 3 {
		t.Errorf("%d voters: %v", n, w.stats.Seen)
	}
}
