package discovery

import "github.com/musterhq/muster/internal/registry"

// Status is the health that a program reports with [Announcement.Report].
type Status uint8

// The statuses. An instance gets traffic while it is passing, and less of it while it is warning.
const (
	StatusUnknown Status = iota
	StatusPassing
	StatusWarning
	StatusCritical
)

// String returns the status in capitals, such as PASSING.
func (s Status) String() string { return registry.Status(s).String() }

// State is the lifecycle state that an instance declares, independent of its health.
type State uint8

// The lifecycle states. Only an instance that is up gets traffic, and the zero value means up.
const (
	StateUnset State = iota
	StateStarting
	StateUp
	StateDraining
)

// String returns the state in capitals, such as DRAINING.
func (s State) String() string { return registry.State(s).String() }
