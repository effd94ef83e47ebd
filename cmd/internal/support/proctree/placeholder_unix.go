//go:build unix

package proctree

import (
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"
)

// placeholderVariable is set in the environment of the guard's placeholder.
const placeholderVariable = "JOB_GUARD_PLACEHOLDER"

// witnessTime is how long the witness may take to die of Ctrl-C.
const witnessTime = 500 * time.Millisecond

// runPlaceholder is all that the placeholder does; see startPlaceholder. It dies of SIGINT and SIGTERM.
// It survives the forwarded signals, as the command may, and answers the queries of guard.witnessed
// about them. It returns if the guard has died.
func runPlaceholder() {
	caught := map[syscall.Signal]chan os.Signal{}
	for _, s := range []syscall.Signal{syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2} {
		caught[s] = make(chan os.Signal, 1)
		signal.Notify(caught[s], s)
	}
	dieAtOnce(syscall.SIGINT)
	dieAtOnce(syscall.SIGTERM)
	if os.Args[0] != guardName {
		takeOwnersName()
	}

	for message := []byte{0}; ; { // the first one tells the guard that this process is ready
		_, _ = os.Stdin.Write(message) // if this fails, so does the read
		if _, err := os.Stdin.Read(message); err != nil {
			return
		}
		flushSignals()
		select {
		case <-caught[syscall.Signal(message[0])]:
		default:
			message[0] = 0
		}
	}
}

// startPlaceholder starts the process that founds the command's process group. If the command led it,
// setsid(1) would fork and exit at once, and setsid(2) would fail. On a terminal, the placeholder
// stays in the owner's group.
func (g *guard) startPlaceholder() error {
	args := []string{guardName, "group"}
	if g.Witnessed {
		// Whoever stops the owner by name or by pattern may select the command too. The command's own
		// name would mislead a command that looks for other copies of itself.
		args = g.OwnerArgs
	}
	ends, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		return err
	}
	syscall.CloseOnExec(ends[0])
	syscall.CloseOnExec(ends[1])
	g.queries = os.NewFile(uintptr(ends[0]), "placeholder")
	pid, err := syscall.ForkExec(g.Self, args, &syscall.ProcAttr{
		Env:   []string{placeholderVariable + "=1"},
		Files: []uintptr{uintptr(ends[1])},
		Sys:   &syscall.SysProcAttr{Setpgid: !g.OnTerminal},
	})
	_ = syscall.Close(ends[1])
	if err != nil {
		return err
	}
	g.witness.Store(int64(pid))
	if !g.OnTerminal {
		g.group = pid
	}
	if g.Witnessed {
		g.awaitWitness() // it can miss a signal while it starts
	}
	return nil
}

// awaitWitness returns once the placeholder is ready or dead. Call it once.
func (g *guard) awaitWitness() { _, _ = g.queries.Read(make([]byte, 1)) }

// witnessed reports whether the placeholder has received s since the last such query.
func (g *guard) witnessed(s syscall.Signal) bool {
	pid := int(g.witness.Load())
	if pid == 0 {
		return false
	}
	_ = syscall.Kill(pid, syscall.SIGCONT) // a suspended process would not answer

	message := []byte{byte(s)}
	_, _ = g.queries.Write(message) // if this fails, so does the read
	_, err := g.queries.Read(message)
	return err == nil && message[0] != 0
}

// stoppedEarly reports whether a witnessed command was signalled before it existed. It must not start
// then, because the signal counts as delivered. Its result is that of a command that died at once.
func (g *guard) stoppedEarly() (exit Exit, stopped bool) {
	if !g.Witnessed {
		return Exit{}, false
	}
	flushSignals()
	if len(g.stops) == 0 {
		return Exit{}, false
	}
	s, _ := (<-g.stops).(syscall.Signal)
	exit = killedBy(s)
	exit.Signalled = true
	return exit, true
}

// dismissWitness kills the placeholder, and reports whether it was still alive.
func (g *guard) dismissWitness() (alive bool) {
	pid := int(g.witness.Swap(0))
	if pid == 0 {
		return false
	}
	_ = syscall.Kill(pid, syscall.SIGKILL) // cannot fail before the process is collected
	var status syscall.WaitStatus
	_, err := syscall.Wait4(pid, &status, 0, nil)
	return err == nil && status.Signal() == syscall.SIGKILL
}

// wasSignalled returns [Exit.Signalled] for a command that has just exited.
func (g *guard) wasSignalled() bool {
	quit := g.Witnessed && g.witnessed(syscall.SIGQUIT)
	alive := g.dismissWitness()
	flushSignals()
	mayBeDying := g.OnTerminal && runtime.GOOS != "linux" // see dieAtOnce
	return g.Witnessed && (len(g.stops) > 0 || quit || !alive || mayBeDying)
}
