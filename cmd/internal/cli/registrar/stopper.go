package registrar

import (
	"fmt"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/cmd/internal/support/procinfo"
	"github.com/musterhq/muster/internal/base/chanutil"
)

const (
	// headStart is how long the command has to close its ports before other processes are signalled.
	headStart = time.Second
	// stopPoll is how often a stop checks the processes and their connections.
	stopPoll = 100 * time.Millisecond
)

// A stopper signals the processes of a command, and none of them twice.
//
// A primary that stops its own workers needs the signal alone, and a wrapper that forwards nothing
// needs it sent to its group. The two look alike, except that only the first closes its ports.
type stopper struct {
	cmd      *child
	policy   stopPolicy
	received syscall.Signal

	ports traffic
	half  time.Time // when half of the timeout has passed
	// headStartEnd follows the last signal of step 1, and triedHandlers is set once step 2 has run.
	headStartEnd  time.Time
	triedHandlers bool

	pending   []procinfo.Process // may still need the signal
	signalled []procinfo.Process // have got a signal that can stop them
	others    []procinfo.Process // othersOfPID1 at the command's exit, until they are signalled
	// Without /proc, PID 1 knows only what it has signalled as a whole.
	signalledGroup, signalledAll bool
}

// stop signals the command and its group, and reports whether the command has exited in time. If it
// has, the caller continues to call advance, and finally calls signalRest.
func (s *stopper) stop(timeout time.Duration) bool {
	s.half = time.Now().Add(timeout / 2)
	end := time.After(timeout)
	members, known := group(s.cmd.pid).membersAndServers()
	afterExit := func() {}
	switch {
	case s.policy.mode == killMixed:
		s.signalCommand()
		afterExit = s.signalGroup
	case s.policy.mode == killGroup || !known:
		s.cmd.whileRunning(s.signalGroup)
	default:
		s.ports = observe(s.policy.ports, members)
		s.pending = slices.DeleteFunc(members, func(p procinfo.Process) bool { return p.ID == s.cmd.pid })
		if !s.signalCommand() { // it starts nothing to clean up, but may have just started its program
			afterExit = func() { s.adopt(everyProcess) }
		}
		s.headStartEnd = time.Now().Add(headStart)
	}

	for {
		select {
		case <-s.cmd.done:
			// List them first, so that what the group starts in order to clean up is left alone.
			s.others = othersOfPID1()
			afterExit()
			s.advance()
			return true
		case <-end:
			return false
		case <-time.After(stopPoll):
			s.advance()
		}
	}
}

// advance sends the signals that are due. The steps are listed in stoppolicy.go.
func (s *stopper) advance() {
	s.pending = slices.DeleteFunc(s.pending, func(p procinfo.Process) bool { return !p.Running() })
	if len(s.pending) > 0 && time.Now().Before(s.half) {
		s.signalAsNeeded()
	}
	if len(s.pending) == 0 || !time.Now().Before(s.half) {
		s.signalRest()
	}
}

// signalAsNeeded signals the orphans, and other pending processes as far as the ports show a need.
func (s *stopper) signalAsNeeded() {
	hasExited := chanutil.IsClosed(s.cmd.done)
	members, _ := group(s.cmd.pid).membersAndServers()
	isOrphan := func(p procinfo.Process) bool {
		now, ok := procinfo.Read(p.ID)
		return ok && !slices.ContainsFunc(members, func(m procinfo.Process) bool { return m.ID == now.Parent })
	}
	if hasExited && slices.ContainsFunc(s.pending, isOrphan) {
		s.signalPending(isOrphan)
		s.headStartEnd, s.triedHandlers = time.Now().Add(headStart), false
	}
	if time.Now().Before(s.headStartEnd) {
		return
	}

	// A process that has closed its listener is stopping, and may give up on a further signal.
	if !s.triedHandlers && s.ports.listens(members...) {
		s.signalHandlers(members)
	}
	s.triedHandlers = true
	if len(s.pending) > 0 && !s.ports.mayBeConnected(members) {
		s.signalPending(func(p procinfo.Process) bool { return !s.ports.hasClosed(p) })
	}
}

// signalRest signals all processes that still need it.
func (s *stopper) signalRest() {
	if len(s.pending) > 0 {
		s.signalPending(everyProcess)
	}
	s.terminate(s.others)
	s.others = nil
}

// signalHandlers signals the pending processes that handle the signal, except for the workers of a
// server that has begun to stop or gets the signal now. Node, for one, catches it only to die.
func (s *stopper) signalHandlers(members []procinfo.Process) {
	handles := func(p procinfo.Process) bool { return p.Handles(s.signalFor(p)) }
	stopping := slices.DeleteFunc(slices.Clone(members), func(p procinfo.Process) bool {
		return !s.ports.hasClosed(p) && (!slices.ContainsFunc(s.pending, p.Is) || !s.ports.listened(p) || !handles(p))
	})
	isStopping := func(p procinfo.Process) bool { return slices.ContainsFunc(stopping, p.Is) }

	s.signalPending(func(p procinfo.Process) bool {
		isWorker := hasAncestor(p, members, isStopping) && !s.ports.listens(p)
		return !isWorker && handles(p) && !s.ports.hasClosed(p)
	})
}

// hasAncestor reports whether p descends, within the members, from one that is selected.
func hasAncestor(p procinfo.Process, members []procinfo.Process, selected func(procinfo.Process) bool) bool {
	i := slices.IndexFunc(members, func(m procinfo.Process) bool { return m.ID == p.Parent })
	return i >= 0 && (selected(members[i]) || hasAncestor(members[i], members, selected))
}

func everyProcess(procinfo.Process) bool { return true }

func (s *stopper) signalFor(p procinfo.Process) syscall.Signal {
	return s.policy.signalFor(p, s.received)
}

// signalCommand signals the command alone, and reports whether it catches the signal.
func (s *stopper) signalCommand() (catches bool) {
	s.cmd.whileRunning(func() {
		var p procinfo.Process
		if procinfo.Available() {
			p, _ = procinfo.Read(s.cmd.pid)
		}
		sig := s.signalFor(p)
		catches = p.Catches(sig)
		_ = unix.Kill(s.cmd.pid, sig) // it may have exited
	})
	return catches
}

// signalGroup signals all members at once.
func (s *stopper) signalGroup() {
	// List the members first, because a stopping program may ignore further signals or start a job.
	members, _ := group(s.cmd.pid).membersAndServers()
	common := s.signalFor(procinfo.Process{})
	if slices.ContainsFunc(members, func(p procinfo.Process) bool { return s.signalFor(p) != common }) {
		for _, p := range members {
			s.signal(p, s.signalFor(p))
		}
		return
	}

	for _, p := range members {
		s.expect(p, common)
	}
	group(s.cmd.pid).signal(common)
	s.signalledGroup = true
}

// signalPending signals the pending processes that are selected.
func (s *stopper) signalPending(selected func(procinfo.Process) bool) {
	// What a process with a handler starts during the stop may be its clean-up.
	s.adopt(func(p procinfo.Process) bool {
		return slices.ContainsFunc(s.pending, func(parent procinfo.Process) bool {
			return parent.ID == p.Parent && !parent.Catches(s.signalFor(parent))
		})
	})

	s.pending = slices.DeleteFunc(s.pending, func(p procinfo.Process) bool {
		if !selected(p) {
			return false
		}
		s.signal(p, s.signalFor(p))
		return true
	})
}

// adopt makes the selected members pending, if they have started since the stop began.
func (s *stopper) adopt(selected func(procinfo.Process) bool) {
	members, _ := group(s.cmd.pid).members()
	for _, p := range members {
		isKnown := p.ID == s.cmd.pid || slices.ContainsFunc(s.pending, p.Is) || slices.ContainsFunc(s.signalled, p.Is)
		if !isKnown && selected(p) {
			s.pending = append(s.pending, p)
		}
	}
}

// signal sends sig to p, unless p has removed its handler since it was read. A program does that
// when its wrapper has forwarded the signal, so that a second one kills it.
func (s *stopper) signal(p procinfo.Process, sig syscall.Signal) {
	now, _ := procinfo.Read(p.ID)
	hasGotIt := p.Catches(sig) && !now.Catches(sig) && now.Name == p.Name
	s.expect(p, sig)
	if now.Is(p) && !hasGotIt {
		_ = unix.Kill(p.ID, sig) // it may have exited since
	}
}

// expect notes that p gets sig, unless that cannot stop it.
func (s *stopper) expect(p procinfo.Process, sig syscall.Signal) {
	unaffected := p.Ignores(sig) || (sig == syscall.SIGWINCH && !p.Handles(sig))
	if !unaffected && unix.Kill(p.ID, 0) == nil {
		s.signalled = append(s.signalled, p)
	}
}

func isPID1() bool { return os.Getpid() == 1 }

// othersOfPID1 returns the processes that the exit of this one would kill.
func othersOfPID1() []procinfo.Process {
	if !isPID1() {
		return nil
	}
	all, _ := procinfo.List()
	return slices.DeleteFunc(all, func(p procinfo.Process) bool { return p.ID == 1 })
}

// terminate sends SIGTERM, or a known server's own signal, to those of othersOfPID1 that are not
// stopping yet.
func (s *stopper) terminate(others []procinfo.Process) {
	for _, p := range others {
		if !slices.ContainsFunc(s.signalled, p.Is) {
			s.signal(p, stopPolicy{}.signalFor(p, syscall.SIGTERM))
		}
	}
}

// remaining names the processes that are still expected to exit.
func (s *stopper) remaining() (names []string) {
	if isPID1() && !procinfo.Available() {
		// All processes can be signalled only together, so that must wait until the group has gone.
		if !s.signalledAll && (!s.signalledGroup || unix.Kill(-s.cmd.pid, 0) != nil) {
			s.signalledAll = true
			_ = unix.Kill(-1, syscall.SIGTERM) // there may be none
		}
		if unix.Kill(-1, 0) == nil {
			return []string{"unknown"}
		}
	}

	s.signalled = slices.DeleteFunc(s.signalled, func(p procinfo.Process) bool { return !p.Running() })
	for _, p := range slices.Concat(s.signalled, s.pending) {
		names = append(names, fmt.Sprintf("%s[%d]", p.Name, p.ID))
	}
	return names
}
