package chaos

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
)

// A fault is a kind of failure that TestStorm can inject.
type fault struct {
	name string
	// lethal means that the fault terminates processes. Such faults are excluded from the first
	// phase of a storm, which checks for resource leaks.
	lethal bool
	// alone means that the fault needs a healthy cluster and is not combined with others.
	alone bool
	// lasting means that the fault stays in effect until it is ended. Other faults are
	// instantaneous.
	lasting bool
	// How long the fault stays in effect. If hold is 0, the fault lasts up to five seconds.
	hold  time.Duration
	begin func(s *storm) (what string, end func())
}

func nothing() {}

var cut = testcluster.Rule{Cut: true}

// faults returns every kind of fault.
func faults() []fault {
	return []fault{
		// Network faults. The clients are on host 0, and member i is on host i.
		{name: "one cut off", lasting: true, begin: func(s *storm) (string, func()) {
			m := s.victim()
			return s.members[m-1].Name, s.wire.Both(cut, []int{m}, s.hosts())
		}},
		{name: "one cut off for long", lasting: true, hold: 26 * time.Second, begin: func(s *storm) (string, func()) {
			m := s.victim()
			return s.members[m-1].Name, s.wire.Both(cut, []int{m}, s.hosts())
		}},
		{name: "cut off from peers, not from clients", lasting: true, begin: func(s *storm) (string, func()) {
			m := s.victim()
			return s.members[m-1].Name, s.wire.Both(cut, []int{m}, s.peers())
		}},
		{name: "cut off from clients, not from peers", lasting: true, begin: func(s *storm) (string, func()) {
			m := s.victim()
			return s.members[m-1].Name, s.wire.Both(cut, []int{m}, []int{0})
		}},
		{name: "hears no peer", lasting: true, begin: func(s *storm) (string, func()) {
			m := s.victim()
			return s.members[m-1].Name, s.wire.Set(cut, s.peers(), []int{m})
		}},
		{name: "heard by no peer", lasting: true, begin: func(s *storm) (string, func()) {
			m := s.victim()
			return s.members[m-1].Name, s.wire.Set(cut, []int{m}, s.peers())
		}},
		{name: "two don't hear each other", lasting: true, begin: func(s *storm) (string, func()) {
			a := s.victim()
			b := 1 + a%len(s.members)
			return s.members[a-1].Name + ", " + s.members[b-1].Name, s.wire.Both(cut, []int{a}, []int{b})
		}},
		{name: "no two hear each other", lasting: true, begin: func(s *storm) (string, func()) {
			return "all", s.wire.Set(cut, s.peers(), s.peers())
		}},
		{name: "link down", lasting: true, begin: func(s *storm) (string, func()) {
			m := s.victim()
			return s.members[m-1].Name, s.wire.Unplug(m)
		}},
		{name: "loss, delay, reordering, duplication", lasting: true, begin: func(s *storm) (string, func()) {
			r := testcluster.Rule{
				Loss: 0.005 + 0.05*s.rng.Float64(), Double: 0.02 * s.rng.Float64(),
				Delay: s.upTo(20 * time.Millisecond), Jitter: s.upTo(20 * time.Millisecond),
			}
			return "everywhere: " + r.String(), s.wire.Set(r, s.hosts(), s.hosts())
		}},
		{name: "slow link", lasting: true, begin: func(s *storm) (string, func()) {
			m := s.victim()
			r := testcluster.Rule{Rate: 200<<10 + s.rng.IntN(2<<20), Delay: s.upTo(50 * time.Millisecond)}
			return s.members[m-1].Name + ": " + r.String(), s.wire.Both(r, []int{m}, s.hosts())
		}},

		// Faults that leave processes alive.
		{name: "one stopped and continued", lasting: true, begin: func(s *storm) (string, func()) {
			m := s.members[s.victim()-1]
			m.Signal(s.t, syscall.SIGSTOP)
			return m.Name, func() { m.Signal(s.t, syscall.SIGCONT) }
		}},
		{name: "all stopped and continued", lasting: true, begin: func(s *storm) (string, func()) {
			for _, m := range s.members {
				m.Signal(s.t, syscall.SIGSTOP)
			}
			return "all", func() {
				for _, m := range s.members {
					m.Signal(s.t, syscall.SIGCONT)
				}
			}
		}},
		{name: "leader told to hand over", alone: true, begin: (*storm).transfer},

		// Faults that terminate processes.
		{name: "SIGKILL of one", lethal: true, begin: killing(anyOne)},
		{name: "SIGKILL of the leader", lethal: true, begin: killing(theLeader)},
		{name: "SIGKILL of two", lethal: true, begin: killing(anyTwo)},
		{name: "SIGKILL of all", lethal: true, begin: killing(all)},
		{name: "one away for a while", lethal: true, lasting: true, begin: func(s *storm) (string, func()) {
			m := s.members[s.victim()-1]
			m.down(syscall.SIGKILL)
			return m.Name, m.Up
		}},
		{name: "rolling restart, each awaited", lethal: true, alone: true, begin: func(s *storm) (string, func()) { return s.roll(true) }},
		{name: "rolling restart, none awaited", lethal: true, alone: true, begin: func(s *storm) (string, func()) { return s.roll(false) }},
		{name: "another monotonic clock", lethal: true, begin: (*storm).skew},
		{name: "member replaced", lethal: true, alone: true, begin: (*storm).replace},
		{name: "disk full", lethal: true, alone: true, begin: (*storm).fillDisk},
	}
}

func killing(v victims) func(s *storm) (string, func()) {
	return func(s *storm) (string, func()) {
		s.hit(s.rng, v, s.killed)
		return v.String(), nothing
	}
}

// victim returns the number of a random member, with a bias towards the leader.
func (s *storm) victim() int {
	n := 1 + s.rng.IntN(len(s.members))
	if s.rng.IntN(2) == 0 {
		return n
	}
	leader := s.lookForLeader()
	for i, m := range s.members {
		if m == leader {
			n = i + 1
		}
	}
	return n
}

func (s *storm) upTo(d time.Duration) time.Duration { return time.Duration(s.rng.Int64N(int64(d))) }

// peers returns the host numbers of the members. Unlike the hosts method, it excludes host 0, which
// runs the clients.
func (s *storm) peers() []int { return s.hosts()[1:] }

func (s *storm) hosts() []int {
	all := []int{0}
	for i := range s.members {
		all = append(all, i+1)
	}
	return all
}

func (s *storm) must(err error) {
	s.t.Helper()
	if err != nil {
		s.fail("%v", err)
		s.t.FailNow()
	}
}

// transfer moves leadership to another member.
func (s *storm) transfer() (string, func()) {
	leader := s.leader()
	to := s.members[s.rng.IntN(len(s.members))]
	for to == leader {
		to = s.members[s.rng.IntN(len(s.members))]
	}
	st, err := s.status(to)
	if err == nil {
		ctx, cancel := context.WithTimeout(s.cluster.ctx, 5*time.Second)
		defer cancel()
		_, err = s.etcdClient(leader.Client).MoveLeader(ctx, st.Header.MemberId)
	}
	what := fmt.Sprintf("%s to %s", leader.Name, to.Name)
	if err != nil {
		what += fmt.Sprintf(" (%v)", err)
	}
	return what, nothing
}

// roll restarts the members one at a time with SIGTERM.
func (s *storm) roll(awaited bool) (string, func()) {
	var longest time.Duration
	for _, i := range s.rng.Perm(len(s.members)) {
		m := s.members[i]
		longest = max(longest, m.down(syscall.SIGTERM))
		m.Up()
		if awaited {
			s.awaitReady(m)
		}
	}
	return fmt.Sprintf("SIGTERM obeyed within %v", ms(longest)), nothing
}

// skew restarts a member with shifted monotonic and boot-time clocks.
func (s *storm) skew() (string, func()) {
	m := s.members[s.victim()-1]
	m.down(syscall.SIGKILL)
	m.host.offset = s.offset()
	m.Up()
	return fmt.Sprintf("%s by %v", m.Name, m.host.offset), nothing
}

// offset returns a random clock offset of up to twelve days. Negative offsets are small, because
// the shifted clock must not fall below zero.
func (s *storm) offset() time.Duration {
	return time.Duration(s.rng.IntN(1_000_000)-300) * time.Second
}

// replace removes a member, deletes its data and adds it again.
func (s *storm) replace() (string, func()) {
	s.awaitReady(s.members...)
	m := s.members[s.victim()-1]
	st, err := s.status(m)
	s.must(err)
	what := m.Name + ", removed while it ran"
	if s.rng.IntN(2) == 0 {
		what = m.Name + ", removed when it was dead"
		m.down(syscall.SIGKILL)
	}
	// Allow an exit with this reason, because the removed member may exit by itself before it is
	// signaled.
	m.ExpectRefusal("removed")
	s.change("the member is removed", func(ctx context.Context) error {
		_, err := s.admin.MemberRemove(ctx, st.Header.MemberId)
		if err != nil && s.memberID(ctx, m) == 0 {
			return nil // an earlier attempt succeeded, but its response was lost
		}
		return err
	})
	m.down(syscall.SIGKILL)
	s.must(emptyDir(m.Dir))
	learner := s.rng.IntN(2) == 0
	s.change("the member is added", func(ctx context.Context) error {
		peer := []string{"http://" + m.Peer}
		var err error
		if learner {
			_, err = s.admin.MemberAddAsLearner(ctx, peer)
		} else {
			_, err = s.admin.MemberAdd(ctx, peer)
		}
		if err != nil && s.memberID(ctx, m) > 0 {
			return nil
		}
		return err
	})
	m.ExpectRefusal("")
	m.state = "existing"
	m.Up()
	if learner {
		what += ", a learner first"
		s.change("the learner is promoted", func(ctx context.Context) error {
			_, err := s.admin.MemberPromote(ctx, s.memberID(ctx, m))
			return err
		})
	}
	s.awaitReady(m)
	return what, nothing
}

// change retries a membership change until it succeeds. Retries are needed because the cluster
// rejects a change that endangers its quorum, and refuses to promote a lagging learner.
func (s *storm) change(what string, do func(context.Context) error) {
	s.t.Helper()
	s.await(what, func() error {
		ctx, cancel := context.WithTimeout(s.cluster.ctx, 5*time.Second)
		defer cancel()
		return do(ctx)
	})
}

// memberID returns the ID that the cluster lists for m's peer URL.
func (s *storm) memberID(ctx context.Context, m *member) uint64 {
	r, err := s.admin.MemberList(ctx)
	if err != nil {
		return 0
	}
	for _, l := range r.Members {
		if len(l.PeerURLs) == 1 && l.PeerURLs[0] == "http://"+m.Peer {
			return l.ID
		}
	}
	return 0
}

// emptyDir removes the contents of dir, which may be a mount point.
func emptyDir(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(dir+"/"+e.Name()))
	}
	return err
}

// fillDisk fills a member's disk, so that the member exits with a one-line error. Once space is
// available, the member is restarted and must recover without repair.
func (s *storm) fillDisk() (string, func()) {
	m := s.small
	s.awaitReady(m)
	m.ExpectRefusal("no space left on device")
	p := m.Current()
	s.must(s.disk.fill())
	began := time.Now()
	for n := 0; !p.Ended(); n++ { // write until the current log segment is full
		ctx, cancel := context.WithTimeout(s.cluster.ctx, callTime)
		_, _ = s.admin.Do(ctx, clientv3.OpPut(fmt.Sprintf("ballast/%d", n%64), fmt.Sprintf("%d filling %s", n, s.filling)))
		cancel()
		if time.Since(began) > waitTimeout() {
			s.fail("%s still runs %v after its disk was full", m.Name, waitTimeout())
			s.t.FailNow()
		}
	}
	took := time.Since(began)
	if line := testcluster.LastLine(p.Log()); line[:min(8, len(line))] != "muster: " {
		s.fail("%s exited with %q, want a one-line error message", m.Name, line)
	}
	return fmt.Sprintf("%s stopped after %v", m.Name, ms(took)), func() {
		s.must(s.disk.resize(volumeSize))
		m.ExpectRefusal("")
		m.Up()
		s.awaitReady(m)
	}
}
