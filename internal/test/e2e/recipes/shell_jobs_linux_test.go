package recipes

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// TestShellJobsUnderFaults runs each of shellCommands with each of shellWrappers on two competing
// hosts. The jobs' own logs must show that no two runs overlapped, and that every item and message
// was completed. Each fault is injected at least once, even if that takes longer than -recipes.
func TestShellJobsUnderFaults(t *testing.T) {
	if *recipesFor == 0 {
		t.Skip("takes more than a minute: run make recipes-chaos")
	}
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		seed := cmp.Or(*recipesSeed, rand.Uint64())
		t.Logf("-recipes-seed=%d", seed)
		s := &shellChaos{t: t, p: p, rng: rand.New(rand.NewPCG(seed, 1))}
		s.startJobs()
		for _, j := range s.jobs {
			defer j.checkLog(t)
		}
		faults := map[string]func(){
			"kill the leader": s.killLeader,
			"freeze a member": s.freezeMember,
			"lose the quorum": s.loseQuorum,
			"cut off holders": s.cutOffHolders,
			"SIGTERM to ctl":  func() { s.signalHolders(syscall.SIGTERM) },
			"SIGKILL to ctl":  func() { s.signalHolders(syscall.SIGKILL) },
			"SIGSTOP to ctl":  func() { s.signalHolders(syscall.SIGSTOP) },
		}
		names := slices.Sorted(maps.Keys(faults))
		for round, began := 0, time.Now(); round < len(names) || time.Since(began) < *recipesFor; round++ {
			if round%len(names) == 0 {
				s.rng.Shuffle(len(names), func(a, b int) { names[a], names[b] = names[b], names[a] })
			}
			s.hosts[0].Run("touch /mnt/hold")
			s.addWork() // only one item, so that the other worker is free to take it over
			s.await("running", func(_ *shellJob, _, recent []shellLine) bool { return len(recent) > 1 })
			name := names[round%len(names)]
			t.Logf("%d: %s", time.Now().Unix(), name)
			faults[name]()
			s.letJobsFinish()
			s.await("completed", func(j *shellJob, all, recent []shellLine) bool {
				if j.feed == "" {
					return countCompleted(recent) > 0
				}
				return countCompleted(all) == s.fed
			})
		}
	})
}

// shellChaos holds the state of TestShellJobsUnderFaults.
type shellChaos struct {
	t     *testing.T
	p     *cluster.Production
	rng   *rand.Rand
	hosts []*shellHost
	jobs  []*shellJob
	fed   int // number of values that each queue and topic has received
}

func (s *shellChaos) letJobsFinish() { s.hosts[0].Run("rm -f /mnt/hold") }

// addWork adds one value to each queue and topic.
func (s *shellChaos) addWork() {
	s.fed++
	for _, j := range s.jobs {
		if j.feed != "" {
			s.p.Host("laptop").Await("muster ctl " + fmt.Sprintf(j.feed, "jobs/"+j.name, s.fed))
		}
	}
}

// await waits until cond holds for each job's log. The recent lines are those added since the call.
func (s *shellChaos) await(what string, cond func(j *shellJob, all, recent []shellLine) bool) {
	s.t.Helper()
	pending := map[*shellJob]int{}
	for _, j := range s.jobs {
		pending[j] = len(j.readLog(s.t))
	}
	for began := time.Now(); len(pending) > 0 &&
		time.Since(began) < 2*harness.WaitTimeout; time.Sleep(100 * time.Millisecond) {
		maps.DeleteFunc(pending, func(j *shellJob, from int) bool {
			all := j.readLog(s.t)
			return cond(j, all, all[from:])
		})
	}
	for j := range pending {
		s.t.Errorf("%s is not %s; its log ends with %v; ctl printed:\n%s", j.name, what, j.lines[max(0, len(j.lines)-2):], j.output(s.t))
	}
	if len(pending) > 0 {
		s.t.FailNow()
	}
}

// startTurnover lets runs end and begin, so that a fault can hit a release or an acknowledgement.
func (s *shellChaos) startTurnover() {
	s.addWork()
	s.addWork()
	s.letJobsFinish()
	time.Sleep(time.Duration(s.rng.Int64N(int64(time.Second))))
}

func (s *shellChaos) killLeader() {
	admin := harness.Must[*sdk.Client](s.t)(sdk.Open(s.t.Context(), s.p.Config()))
	defer admin.Close()
	s.startTurnover()
	harness.Eventually(s.t, "a member leads", func() bool {
		for _, m := range s.p.Members() {
			st, err := admin.Status(harness.Within(s.t, time.Second), m.URL())
			if err == nil && st.Leader == st.Header.MemberID {
				m.Kill()
				m.Start()
				return true
			}
		}
		return false
	})
}

func (s *shellChaos) freezeMember() {
	s.startTurnover()
	m := s.p.Members()[s.rng.IntN(3)]
	m.Signal(syscall.SIGSTOP)
	time.Sleep(shellTTL)
	m.Signal(syscall.SIGCONT)
}

func (s *shellChaos) loseQuorum() {
	survivor := s.rng.IntN(3)
	down := slices.Delete(s.p.Members(), survivor, survivor+1)
	down[0].Kill()
	down[1].Kill()
	time.Sleep(shellTTL + time.Second)
	down[0].Start()
	down[1].Start()
	s.awaitRunsExceptOn("")
}

// cutOffHolders disconnects each host in turn, so that every job has to move.
func (s *shellChaos) cutOffHolders() {
	for _, h := range s.hosts {
		h.Run("ip address flush dev eth0")
		s.awaitRunsExceptOn(h.Name)
		h.Run("ip address add " + h.Addr + "/16 dev eth0")
	}
}

// signalHolders signals the ctl processes of each host in turn, so that every job has to move.
func (s *shellChaos) signalHolders(sig syscall.Signal) {
	for _, h := range s.hosts {
		h.signalAll(sig)
		if sig == syscall.SIGTERM {
			time.Sleep(time.Second)
			h.signalAll(sig) // ctl waits for a command that ignores the first signal
		}
		s.awaitRunsExceptOn(h.Name)
		h.signalAll(syscall.SIGCONT)
	}
}

// awaitRunsExceptOn waits until each exclusive job has run on another host for long enough that a
// surviving earlier run would show in the log.
func (s *shellChaos) awaitRunsExceptOn(host string) {
	s.t.Helper()
	s.await("taken over", func(j *shellJob, _, recent []shellLine) bool {
		return !j.exclusive || len(slices.DeleteFunc(slices.Clone(recent), func(l shellLine) bool { return l.host == host })) >= 5
	})
}
