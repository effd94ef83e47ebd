// Package proctree runs a command so that it can be stopped together with its descendants. It also
// holds the rules for signals and the terminal that ctl's jobs share with the sidecar, which has no
// guard: [Relay], [Job] and [Terminal].
//
// On Unix, [Start] runs the current executable again as a guard, which starts the command. The
// guard kills the tree if its owner exits without calling [Tree.Release], or lets a deadline pass.
// On Linux, the guard also adopts orphans, so no descendant can leave the tree by starting a
// process group or session, or by forking twice. On other Unix systems, and without /proc, signals
// reach only the command's process group. On Windows, the tree is the command alone.
//
// Only an ancestor can adopt orphans. The owner is unsuitable, because it may be killed or
// suspended, and would confuse them with those of earlier commands. Cgroups and PID namespaces need
// privileges.
//
// A Tree is not safe for concurrent use.
package proctree

import (
	"fmt"
	"syscall"
	"time"
)

// pipeWait limits the wait for pipes that released descendants keep open.
const pipeWait = time.Second

// An Exit says how the command ended.
type Exit struct {
	Code   int            // as a shell reports it
	Signal syscall.Signal // the signal that ended the command, or 0
	Late   bool           // the deadline had passed
	// Signalled is set if the command may have received SIGINT, SIGTERM or SIGQUIT together with its
	// owner, as from a terminal, a service manager or killall. A signal to the command alone goes
	// unnoticed.
	Signalled bool
}

func (e Exit) String() string {
	if e.Signal != 0 {
		return "signal: " + e.Signal.String()
	}
	return fmt.Sprint("exit status ", e.Code)
}

// Exited returns a channel that receives the command's result, once. The owner must then release
// or signal the rest of the tree.
func (t *Tree) Exited() <-chan Exit { return t.exited }

// Gone returns a channel that is closed when all processes have exited or were released. The
// command's result is available by then.
func (t *Tree) Gone() <-chan struct{} { return t.gone }
