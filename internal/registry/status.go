package registry

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
)

// Status is the outcome of a check, the worst of an instance's checks, or an instance's effective
// state.
type Status uint8

// The statuses. Checks and Health use the first four; only Effective returns the others.
const (
	// StatusUnknown is a status that this release cannot decode, such as one from a newer release.
	// The instance gets no traffic.
	StatusUnknown Status = iota
	StatusPassing
	StatusWarning
	StatusCritical
	StatusStarting
	StatusDraining
	StatusMaintenance
	// StatusSuspect means that the instance was last known to be healthy, but its host has gone silent
	// or one of its checks has timed out.
	StatusSuspect
)

var statusNames = [...]string{"UNKNOWN", "PASSING", "WARNING", "CRITICAL", "STARTING", "DRAINING", "MAINTENANCE", "SUSPECT"}

func (s Status) String() string {
	if int(s) < len(statusNames) {
		return statusNames[s]
	}
	return fmt.Sprintf("STATUS_%d", uint8(s))
}

// Serving reports whether an instance of this status may get traffic: passing, warning or suspect.
// A suspect instance gets traffic only while too few others remain; see package catalog.
func (s Status) Serving() bool { return s == StatusPassing || s == StatusWarning || s == StatusSuspect }

// severity orders check statuses. Unknown counts as critical.
func (s Status) severity() int {
	switch s {
	case StatusPassing:
		return 0
	case StatusWarning:
		return 1
	default:
		return 2
	}
}

// Worst returns the worst of the given check statuses. An unknown status counts as critical. If no
// statuses are given, the result is passing.
func Worst(statuses ...Status) Status {
	worst := StatusPassing
	for _, s := range statuses {
		if s.severity() > worst.severity() {
			worst = s
			if worst == StatusUnknown {
				worst = StatusCritical
			}
		}
	}
	return worst
}

// Health holds the results of an instance's checks. It has its own key. It is written when a status
// changes, and at a limited rate when only Reason changes.
type Health struct {
	// Status is the worst of Checks.
	Status Status
	// SinceUnixMS is the time of the last change of Status, in Unix milliseconds.
	SinceUnixMS int64
	// Transitions counts the changes of Status since registration.
	Transitions uint32
	// Checks holds each check's status by its id.
	Checks map[string]Status
	// Reason explains why Status is not passing. It has at most [MaxReason] bytes, or 512 if it
	// includes an HTTP response body or the instance is starting. The registrar keeps the full
	// check output.
	Reason string
	// Reports holds the texts last reported to the ttl checks that were defined in Consul's terms,
	// by check ID. A text may lag by minutes while the statuses stay the same.
	Reports map[string]string
	// Provisional lists, in order, the IDs of the checks that have failed only by early detection. Such
	// a failure moves traffic, but ends no session. A listed check is critical if its application has
	// crashed. It keeps its healthy status if it has only timed out.
	Provisional []string
	// Answered is set if Status is critical because the application or a script has said so, rather
	// than only because a connection failed or a deadline passed.
	Answered bool
	// FailSeconds holds, by check ID, how long a probing check may need to fail: its interval times its
	// fall, plus its timeout. It omits the checks that are no slower than a default one.
	FailSeconds map[string]uint32
	// Passed holds, in order, the fingerprints of the checks with which the instance last passed.
	// See [Check.Fingerprint].
	Passed []string
	// Mistyped lists, in order, the IDs of the critical checks whose requests the application does
	// not recognize, and with which the service did not last pass.
	Mistyped []string

	unknown string
}

// KeepUnknown copies the unknown fields of old into h, unless h has its own.
func (h *Health) KeepUnknown(old *Health) {
	h.unknown = cmp.Or(h.unknown, old.unknown)
}

// MaxReason bounds a Health.Reason that includes no HTTP response body, unless the instance is
// starting.
const MaxReason = 120

// SameStatus reports whether h and o have the same Status and Checks.
func (h *Health) SameStatus(o *Health) bool {
	if h == nil || o == nil {
		return h == o
	}
	return h.Status == o.Status && maps.Equal(h.Checks, o.Checks)
}

// FailsProvisionally reports whether h, which may be nil, has critical checks, and all of their
// failures are provisional.
func (h *Health) FailsProvisionally() bool { return h != nil && h.failsOnly(h.Provisional) }

// FailsByMistake reports whether h, which may be nil, has critical checks, and all of them are
// mistyped.
func (h *Health) FailsByMistake() bool { return h != nil && h.failsOnly(h.Mistyped) }

func (h *Health) failsOnly(checks []string) bool {
	if h.Status.Serving() || len(checks) == 0 {
		return false
	}
	for id, status := range h.Checks {
		if !status.Serving() && !slices.Contains(checks, id) {
			return false
		}
	}
	return true
}

// Effective returns the status of an instance, which is the first of these that applies: the status
// forced by the override, draining, starting, suspect (the host is silent or a check has timed out),
// or the worst check status. An unhealthy instance does not become suspect. h is nil for an instance
// without checks, which counts as passing, and o is nil if there is no override.
func Effective(i *Instance, h *Health, o *Override, suspect bool) Status {
	if st, decided := o.status(); decided {
		return st
	}
	switch {
	case i.State == StateDraining:
		return StatusDraining
	case i.State == StateStarting:
		return StatusStarting
	case i.State > StateDraining:
		return StatusUnknown
	case suspect && (h == nil || h.Status.Serving()):
		return StatusSuspect
	case h == nil:
		return StatusPassing
	case h.Status.Serving() && len(h.Provisional) > 0:
		return StatusSuspect
	default:
		return h.Status
	}
}
