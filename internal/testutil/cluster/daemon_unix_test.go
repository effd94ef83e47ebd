//go:build unix

package cluster

import (
	"context"
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestOnlyAnExitThatTheTestDidNotCauseIsACrash(t *testing.T) {
	d := NewDaemon("sleeper")
	d.Attach(t)
	check(t, d.Exec("sleep", "600"))
	d.Kill()
	check(t, d.Crashed())
	d.Restart(t)
	d.Terminate(t, time.Minute)
	check(t, d.Crashed())

	check(t, d.Exec("sh", "-c", "echo last words"))
	err := PollWhileAlive(t.Context(), time.Minute, time.Millisecond, []*Daemon{d}, func() error { return context.Canceled })
	if err == nil || d.Stopped() || !strings.Contains(err.Error(), "last words") {
		t.Errorf("PollWhileAlive returned %v, want the daemon's output", err)
	}
}

func TestSupervisorRestartsOnlyAfterExpectedExits(t *testing.T) {
	script := "exec sleep 600"
	s := NewSupervisor(NewDaemon("sleeper"), func() []string { return []string{"sh", "-c", script} })
	ended := make(chan error, 1)
	go func() { ended <- s.Run(t.Context()) }()
	awaitStarts := func(n int) {
		t.Helper()
		Eventually(t, time.Minute, time.Millisecond, "the daemon starts", func() bool { return s.Starts() == n })
	}
	awaitStarts(1)
	s.End(t, syscall.SIGKILL)
	awaitStarts(2)

	s.Down(t, syscall.SIGTERM, time.Minute)
	script = "echo disk full; exit 1"
	s.ExpectRefusal("disk full")
	s.Up()
	Eventually(t, time.Minute, time.Millisecond, "the daemon stays down after its refusal", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.starts == 3 && s.held != nil
	})

	s.ExpectRefusal("")
	s.Up()
	if err := <-ended; err == nil || s.Starts() != 4 {
		t.Errorf("Run returned %v after %d starts, want an error after 4", err, s.Starts())
	}
}
