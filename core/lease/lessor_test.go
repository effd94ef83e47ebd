package lease_test

import (
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/musterhq/muster/core/lease"
)

// The scripts in testdata drive one lessor. Commands take key=value arguments;
// times are durations since the origin.
func TestLessorScripts(t *testing.T) {
	datadriven.Walk(t, "testdata/scripts", func(t *testing.T, path string) {
		var l *lease.Lessor
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			var at, extend time.Duration
			var id, ttl, remaining, max int64 = 0, 0, 0, 100
			for _, a := range d.CmdArgs {
				var err error
				switch a.Key {
				case "at", "received":
					at, err = time.ParseDuration(a.Vals[0])
				case "extend":
					extend, err = time.ParseDuration(a.Vals[0])
				case "id":
					id, err = strconv.ParseInt(a.Vals[0], 10, 64)
				case "ttl":
					ttl, err = strconv.ParseInt(a.Vals[0], 10, 64)
				case "remaining":
					remaining, err = strconv.ParseInt(a.Vals[0], 10, 64)
				case "max":
					max, err = strconv.ParseInt(a.Vals[0], 10, 64)
				case "rate", "interval", "term":
				default:
					t.Fatalf("%s: unknown argument %s", d.Pos, a.Key)
				}
				if err != nil {
					t.Fatalf("%s: %v", d.Pos, err)
				}
			}
			switch d.Cmd {
			case "new":
				var cfg lease.Config
				if d.HasArg("rate") {
					d.ScanArgs(t, "rate", &cfg.ExpiryRate)
				}
				l = lease.NewLessor(cfg)
				return ""
			case "promote": // one lease per line: id ttl [remaining]
				var leases []lease.Lease
				for line := range strings.Lines(d.Input) {
					var le lease.Lease
					if n, _ := fmt.Sscan(line, &le.ID, &le.TTL, &le.Remaining); n < 2 {
						t.Fatalf("%s: bad lease %q", d.Pos, line)
					}
					leases = append(leases, le)
				}
				l.Promote(at, 5, tableOf(slices.Values(leases)), extend)
				return ""
			case "demote":
				l.Demote()
				return ""
			case "grant":
				l.Granted(id, ttl, at)
				return ""
			case "revoked":
				l.Revoked(id)
				return ""
			case "renew":
				ttl, err := l.Renew(id, at)
				if err != nil {
					return err.Error()
				}
				return fmt.Sprintf("ttl %d", ttl)
			case "expired":
				return fmt.Sprint(l.Expired(at, int(max)))
			case "expiry-done":
				l.ExpiryDone(id)
				return ""
			case "checkpoints":
				return fmt.Sprint(l.Checkpoints(at, int(max)))
			case "checkpointed":
				l.Checkpointed(id, remaining)
				return ""
			case "checkpoint-done":
				l.CheckpointDone(id)
				return ""
			case "remaining":
				left, ok := l.Remaining(id, at)
				return fmt.Sprintln(left, ok)
			case "next":
				at, ok := l.NextDeadline()
				return fmt.Sprintln(at, ok)
			}
			t.Fatalf("%s: unknown command %s", d.Pos, d.Cmd)
			return ""
		})
	})
}

// tableOf returns the table argument for Promote.
func tableOf(leases iter.Seq[lease.Lease]) func() *lease.TableView {
	t := lease.NewTable()
	for le := range leases {
		if err := t.Restore(le); err != nil {
			panic(err)
		}
	}
	return t.Publish
}

func manyLeases(n int64) func() *lease.TableView {
	return tableOf(func(yield func(lease.Lease) bool) {
		for id := int64(1); id <= n && yield(lease.Lease{ID: id, TTL: 60 + id%600}); id++ {
		}
	})
}

func TestLeaseNeverExpiresBeforeRenewedDeadline(t *testing.T) {
	for seed := range uint64(50) {
		rng := rand.New(rand.NewPCG(seed, 1))
		l := lease.NewLessor(lease.Config{ExpiryRate: 1 + rng.IntN(5)})
		guaranteed := map[int64]time.Duration{} // earliest allowed expiry, by lease
		ttls := map[int64]int64{}
		expiring := map[int64]bool{}
		var now time.Duration
		l.Promote(now, 1, tableOf(slices.Values([]lease.Lease{})), 0)
		for step := range 3000 {
			now += time.Duration(rng.IntN(300)) * time.Millisecond
			id := int64(1 + rng.IntN(40))
			switch rng.IntN(12) {
			case 0, 1:
				if _, ok := ttls[id]; !ok {
					ttls[id] = int64(1 + rng.IntN(20))
					guaranteed[id] = now + time.Duration(ttls[id])*time.Second
					l.Granted(id, ttls[id], now)
				}
			case 2:
				if _, ok := ttls[id]; ok {
					delete(ttls, id)
					delete(guaranteed, id)
					delete(expiring, id)
					l.Revoked(id)
				}
			case 3:
				if rng.IntN(40) == 0 { // A leader change restarts all TTLs.
					var leases []lease.Lease
					for id, ttl := range ttls {
						leases = append(leases, lease.Lease{ID: id, TTL: ttl})
						guaranteed[id] = now + time.Duration(ttl)*time.Second + time.Second
					}
					clear(expiring)
					l.Promote(now, uint64(step+2), tableOf(slices.Values(leases)), time.Second)
				}
			case 4:
				if expiring[id] {
					l.ExpiryDone(id)
					delete(expiring, id)
				}
			case 5, 6:
				for _, id := range l.Expired(now, 1+rng.IntN(5)) {
					if now < guaranteed[id] {
						t.Fatalf("seed %d step %d: lease %d expires at %v, guaranteed until %v", seed, step, id, now, guaranteed[id])
					}
					if expiring[id] {
						t.Fatalf("seed %d step %d: lease %d expired twice", seed, step, id)
					}
					expiring[id] = true
				}
			default:
				_, err := l.Renew(id, now)
				switch _, exists := ttls[id]; {
				case !exists && !errors.Is(err, lease.ErrNotFound),
					exists && expiring[id] && !errors.Is(err, lease.ErrExpiring),
					exists && !expiring[id] && err != nil:
					t.Fatalf("seed %d step %d: renew %d: %v", seed, step, id, err)
				case err == nil:
					guaranteed[id] = max(guaranteed[id], now+time.Duration(ttls[id])*time.Second)
				}
			}
		}
		// Every lease that is not renewed must eventually expire.
		now += time.Hour
		got := l.Expired(now, 1000)
		if len(got)+len(expiring) != len(ttls) {
			t.Fatalf("seed %d: %d expired and %d expiring of %d leases", seed, len(got), len(expiring), len(ttls))
		}
	}
}

func BenchmarkLessorWithAMillionLeases(b *testing.B) {
	const n = 1_000_000
	leases := manyLeases(n)
	b.Run("promote", func(b *testing.B) {
		b.ReportAllocs()
		l := lease.NewLessor(lease.Config{})
		for b.Loop() {
			l.Promote(0, 1, leases, time.Second)
		}
	})
	b.Run("renew", func(b *testing.B) {
		b.ReportAllocs()
		l := lease.NewLessor(lease.Config{})
		l.Promote(0, 1, leases, time.Second)
		id := int64(0)
		for b.Loop() {
			id = (id + 7919) % n
			if _, err := l.Renew(id+1, time.Duration(id)); err != nil {
				b.Fatal(err)
			}
		}
	})
}

// Promote runs in the raft loop, so it must return quickly regardless of the number of leases.
// While the leases are still being loaded, none may be reported as unknown, and none may be lost.
func TestPromoteLoadsLeasesInBatchesAndOnDemand(t *testing.T) {
	const n = 35_000
	table := lease.NewTable()
	for id := int64(1); id <= n; id++ {
		if err := table.Grant(id, 60); err != nil {
			t.Fatal(err)
		}
	}
	l := lease.NewLessor(lease.Config{ExpiryRate: n})
	l.Promote(0, 1, table.Publish, time.Second)
	if l.Len() > n/2 {
		t.Fatalf("%d leases were loaded at once", l.Len())
	}
	const renewed, revoked, granted = n, n - 1, n + 1
	if ttl, err := l.Renew(renewed, 30*time.Second); err != nil || ttl != 60 {
		t.Fatalf("a lease that is not loaded yet was renewed for %d s, %v", ttl, err)
	}
	if _, err := table.Revoke(revoked); err != nil {
		t.Fatal(err)
	}
	l.Revoked(revoked)
	if _, err := l.Renew(revoked, 0); !errors.Is(err, lease.ErrNotFound) {
		t.Errorf("renewing a lease that was revoked before it was loaded: %v, want ErrNotFound", err)
	}
	if err := table.Grant(granted, 60); err != nil {
		t.Fatal(err)
	}
	l.Granted(granted, 60, 40*time.Second)
	for runs := 0; l.Len() < n; runs++ {
		if runs > n {
			t.Fatalf("%d leases are never loaded", n-l.Len())
		}
		l.LoadBatch(time.Second)
	}
	expired := l.Expired(62*time.Second, 2*n)
	if len(expired) != n-2 || slices.Contains(expired, renewed) || slices.Contains(expired, granted) {
		t.Errorf("%d leases have expired, want all %d except the renewed lease and the new lease", len(expired), n-2)
	}
	if got := l.Expired(101*time.Second, 9); !slices.Equal(got, []int64{renewed, granted}) {
		t.Errorf("%d leases have expired at the end", got)
	}
}

func TestPromoteLoadsAllLeasesUntilDemoted(t *testing.T) {
	const n = 10_001 // one more than a batch
	l, table := lease.NewLessor(lease.Config{}), manyLeases(n)
	l.Promote(0, 1, table, 0)
	if left, ok := l.Remaining(n, time.Hour); !ok || left != secs(60+n%600) {
		t.Errorf("a lease that is not loaded yet has %v left, %t", left, ok)
	}
	l.Demote()
	l.LoadBatch(0)
	if l.Len() != 0 {
		t.Errorf("a follower has loaded %d leases", l.Len())
	}
	l.Promote(0, 2, table, 0)
	l.LoadBatch(0)
	if l.Len() != n || l.Term() != 2 {
		t.Errorf("%d leases were loaded in term %d", l.Len(), l.Term())
	}
	l.Revoked(n)
	l.LoadBatch(0)
	if l.Len() != n-1 {
		t.Error("the demoted lessor still loads leases")
	}
}

func TestPromoteSpreadsDeadlines(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for given, rate := range map[int]int{0: 750, 1: 1, 7: 7} {
		var leases []lease.Lease
		for id := range int64(20 * min(rate, 400)) {
			leases = append(leases, lease.Lease{ID: id + 1, TTL: 1 + rng.Int64N(8)*2})
		}
		l := lease.NewLessor(lease.Config{ExpiryRate: given})
		for term := range uint64(2) {
			l.Promote(0, term+1, tableOf(slices.Values(leases)), time.Second/2)
			ending := map[int64]int{}
			for _, le := range leases {
				second := le.TTL
				for ending[second] == rate {
					second++
				}
				ending[second]++
				if left, _ := l.Remaining(le.ID, 0); left != secs(second)+time.Second/2 {
					t.Fatalf("at %d expiries per second: %+v has %v left, want %d.5 s", rate, le, left, second)
				}
			}
		}
	}
}

func TestNegativeIntervalDisablesCheckpoints(t *testing.T) {
	l := lease.NewLessor(lease.Config{CheckpointInterval: -1})
	l.Promote(0, 1, manyLeases(1), 0)
	if got := l.Checkpoints(time.Minute, 1); len(got) > 0 {
		t.Errorf("got %+v", got)
	}
}
