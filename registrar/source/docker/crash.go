package docker

import (
	"cmp"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/protocol/removal"
)

// This file decides whether an exit is a crash. The engines report these events:
//
//	                  Docker                           Podman
//	stop              kill, die, stop                  die, and maybe stop before or after it
//	kill              kill, die                        kill without the signal's number, die
//	restart           kill, die, stop, start, restart  restart, die, start
//	crash             die                              die
//	crash and policy  die, start                       die, restart, start
//
// A failed container may stay registered for half a second, because the event that explains the
// exit can come late.
//
// After a restart, the crashes of containers that are still registered are found from their state
// and the last two minutes of events. If the engine has no event for an exit, only lack of memory,
// a pending restart, or a code other than 137 and 255 in those two minutes counts.

// reactionTime is how far apart an ambiguous event and an exit may be if they belong together.
const reactionTime = 10 * time.Second

// Exit codes that the engine supplies.
const (
	exitSignalled = 128 // plus the signal's number
	exitKilled    = 137
	exitUnknown   = 255 // the container ended while the engine was not running
)

// A history holds the times of a container's latest events. They may belong to an earlier run.
type history struct {
	signals                           map[string]time.Time // by name, which is empty for Podman
	started, stopped, restarted, died time.Time
	latest                            time.Time
	// examined is a time after the start of the last run whose exit is known to the Source.
	examined time.Time
	// death holds the attributes of the die event, which include the container's name and labels.
	death map[string]string
	// interrupted is set if the engine has been unreachable since the container was last seen
	// running.
	interrupted bool
}

// record adds an event, and reports whether it is relevant. Events may be repeated or out of order.
func (h *history) record(action string, at time.Time, attributes map[string]string) bool {
	switch name := signalName(attributes["signal"]); {
	case action == "kill" && at.After(h.signals[name]):
		if h.signals == nil {
			h.signals = map[string]time.Time{}
		}
		h.signals[name] = at
	case action == "start" && at.After(h.started):
		h.started = at
	case action == "stop" && at.After(h.stopped):
		h.stopped = at
	case action == "restart" && at.After(h.restarted):
		h.restarted = at
	case (action == "die" || action == "died") && at.After(h.died):
		h.died, h.death = at, attributes
	default:
		return false
	}

	if at.After(h.latest) {
		h.latest = at
	}
	return true
}

// An exit describes the end of one run of a container.
type exit struct {
	container  runningContainer
	at         time.Time
	code       int  // 0 if it is unknown
	oomKilled  bool // the kernel has killed one of the container's processes
	restarting bool // a restart policy applies
	unseen     bool // this Source never saw the container run
	inherited  bool // the run has ended before this Source began
	reported   bool // the engine has sent the die event
	excused    bool // the host is shutting down, or Podman says that a user stopped the container
}

// complete returns e with the details from its die event, if there is one.
func (e exit) complete(h history, now time.Time) exit {
	if h.died.After(e.container.started) {
		code, _ := strconv.Atoi(cmp.Or(h.death["exitCode"], h.death["containerExitCode"]))
		e.reported, e.code, e.at = true, cmp.Or(e.code, code), cmp.Or(e.at, h.died)
	}
	e.at = cmp.Or(e.at, now)
	return e
}

// isCrash reports whether the container failed without having been told to stop.
func (e exit) isCrash(h history, now time.Time) bool {
	e = e.complete(h, now)
	switch {
	case removal.IsCleanExit(e.code) || e.excused || e.wasRequested(h):
		return false
	case e.reported || e.oomKilled || e.restarting:
		return true
	case e.unseen:
		// A request to stop would be lost like the die event, so only a recent error of the program
		// itself counts.
		return e.code != exitKilled && e.code != exitUnknown && now.Sub(e.at) < stopGrace
	}
	return !h.interrupted // an engine that stops takes its containers and its events with it
}

// wasRequested reports whether the container was told to stop.
func (e exit) wasRequested(h history) bool {
	c := &e.container
	explains := func(at time.Time, within time.Duration) bool {
		return at.After(c.started) && e.at.Sub(at) <= within && at.Sub(e.at) <= reactionTime
	}
	stopTime := stopGrace + c.stopTimeout

	for name, at := range h.signals {
		if slices.Contains(c.stopSignals(), name) && explains(at, stopTime) {
			return true
		}
		mayStop := name == "" || name == "QUIT" || name == signalName(strconv.Itoa(e.code-exitSignalled))
		if mayStop && !e.oomKilled && explains(at, reactionTime) {
			return true
		}
	}

	_, isPodman := h.death["containerExitCode"]
	restarts := isPodman && h.restarted.Before(e.at) && explains(h.restarted, stopTime)
	return c.draining || restarts || explains(h.stopped, stopTime)
}
