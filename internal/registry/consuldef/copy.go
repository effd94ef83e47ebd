package consuldef

import (
	"encoding/json"
	"fmt"
	"time"
)

// A Kind is a kind of thing that programs write to Consul's agent.
type Kind string

// The kinds, whose values are stored.
const (
	KindService     Kind = "service" // with its checks
	KindNodeCheck   Kind = "check"
	KindMaintenance Kind = "maintenance"
	KindReport      Kind = "report" // the status of a TTL check
)

// A Subject names one such thing.
type Subject struct {
	Kind Kind `json:"kind"`
	// Service is the service's ID, or empty for the node.
	Service string `json:"service,omitempty"`
	// Check is the ID of a node check, or the stored ID of a service's check.
	Check string `json:"check,omitempty"`
}

func (s Subject) String() string {
	owner := "the node"
	if s.Service != "" {
		owner = fmt.Sprintf("service %q", s.Service)
	}
	switch s.Kind {
	case KindService:
		return owner
	case KindMaintenance:
		return "the maintenance of " + owner
	default:
		return fmt.Sprintf("%s %q of %s", s.Kind, s.Check, owner)
	}
}

// An Original is the state of a Subject in Consul.
type Original struct {
	Subject
	// Incomplete means that Consul may have the subject, but the fields below are not all known.
	Incomplete bool
	// Written is when a program last wrote the subject, or zero if none has.
	Written time.Time
	// Definition is a service as Consul's API lists it.
	Definition json.RawMessage `json:",omitempty"`
	// Checks holds the definitions of a service's checks, or that of a node check.
	Checks []json.RawMessage
	// Status and Text are those of a report. Text is also the reason for a maintenance.
	Status, Text string
}

// A CopyResult has a line for each change that a copy has made, and for each that it could not make.
type CopyResult struct {
	Changes, Problems []string
	// More means that further changes are left to the next copy.
	More bool
}
