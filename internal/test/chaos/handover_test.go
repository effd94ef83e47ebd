package chaos

import (
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// exitTime is how soon supervisors and test harnesses expect a member to exit after SIGTERM.
const exitTime = 1500 * time.Millisecond

func TestLeaderTransfersLeadershipOnSIGTERM(t *testing.T) {
	slot.Parallel(t)
	c := startCluster(t, loopback(3))
	l := newLoad(c, seed())
	l.startClients(killLoad)
	beat := &strain{begun: l.began}
	l.wg.Go(func() { beat.watch(l.ctx) })
	// busy reports whether the machine was overloaded since the given time. Overload delays
	// everything and causes elections.
	busy := func(from time.Duration) bool { return beat.since(from) > strained/4 }
	for range 3 {
		leader := c.leader()
		before := c.term(leader)
		p, from := leader.Current(), l.now()
		took := leader.down(syscall.SIGTERM)
		if took > exitTime && !busy(from) {
			t.Errorf("%s needed %v to stop, want at most %v:\n%s", leader.Name, took, exitTime, program.Tail(p.Log()))
		}
		// Like etcd, the member dies from the signal. A shell reports this as exit status 143, and
		// systemd treats it as a clean exit.
		if status, ok := p.Cmd.ProcessState.Sys().(syscall.WaitStatus); !ok || status.Signal() != syscall.SIGTERM {
			t.Errorf("%s ended with %v, want %v", leader.Name, p.Cmd.ProcessState, syscall.SIGTERM)
		}
		l.awaitWrites()
		t.Logf("exited after %v, longest time without a write %v", ms(took), ms(l.outage(from)))
		if after := c.term(c.leader()); after != before+1 && !busy(from) {
			t.Errorf("the term went from %d to %d: leadership wasn't handed over", before, after)
		}
		leader.Up()
		c.awaitReady(leader)
	}
	l.judge(l.verify())
}
