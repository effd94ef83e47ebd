// Package hostrecord defines the records that keep a host or service visible after its lease has
// expired.
//
//	/muster/v1/node/<node>        Address    the host's own address, and its [Details]
//	/muster/hosts/<node>          Host       the host's release, services and problems
//	/muster/vanished/<ns>/<svc>   Vanished   a service that lost its last healthy instance
//	/muster/v1/drain/<ns>/<svc>   Drain      the drained instances of a service
//
// None of the keys has a lease. An agent writes its Address and Host when they change, never as a
// heartbeat. The leader marks a Host as lost or left, writes Vanished, and deletes records after
// [Retention].
//
// Every catalog receives the registry's prefix, so it holds only the address, which DNS needs, and
// the short-lived Drain, which hosts must not write. Values are JSON objects whose field "v" is the
// format version. Readers ignore unknown fields and reject other versions.
package hostrecord

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
)

// The key prefixes.
const (
	AddressPrefix  = keyspace.Addresses
	HostPrefix     = keyspace.Hosts
	VanishedPrefix = keyspace.Vanished
	DrainPrefix    = keyspace.Drains
)

// Retention is how long the record of a lost or departed host, or of a vanished service, is kept.
const Retention = 72 * time.Hour

// formatVersion is the value of the field "v" in all records.
const formatVersion = 1

// AddressKey returns the key of a host's Address.
func AddressKey(node string) string { return AddressPrefix + node }

// HostKey returns the key of a host's Host record.
func HostKey(node string) string { return HostPrefix + node }

// VanishedKey returns the key of a service's Vanished record.
func VanishedKey(ns, svc string) string { return VanishedPrefix + ns + "/" + svc }

// Time returns t in the form that records store.
func Time(t time.Time) time.Time { return t.UTC().Truncate(time.Second) }

// An Address is the address of a host itself. The host's services may have other addresses.
type Address struct {
	Addr string `json:"addr"` // an IP address or a host name
	// Lost is set by the leader after Host.Lost, for the catalogs, which do not read Host records.
	Lost bool `json:"lost,omitempty"`
	// Details is nil for a node that has none.
	Details *Details `json:"details,omitempty"`
}

// A Host describes a host and its agent.
type Host struct {
	Addr    string `json:"addr,omitempty"`
	Release string `json:"release,omitempty"`
	// Follow is the agent's --follow setting, or FollowsNothing. It is empty for agents of releases
	// without that setting, which follow everything if they serve lookups.
	Follow string `json:"follow,omitempty"`
	// Lease is the ID of the lease that the agent renews. The host is up while that lease exists.
	Lease int64 `json:"lease,omitempty,string"`
	// History is the cluster's history ID when Lease was granted. Records that release 0.5.0 stored
	// lack it.
	History string `json:"history,omitempty"`
	// EarlyDetection is set if an overdue renewal may make the host's instances suspect.
	EarlyDetection bool `json:"early_detection,omitempty"`
	// ExpireWithLease is set if the host's instances must not outlast its lease, because their
	// addresses are reused.
	ExpireWithLease bool `json:"expire_with_lease,omitempty"`
	// Kubernetes is set if the agent registers the pods of a Kubernetes node.
	Kubernetes bool `json:"kubernetes,omitempty"`
	// Process is a random ID of the agent's process. It reveals two agents that use one node name.
	Process string `json:"process,omitempty"`
	// Epoch is the epoch of the process's instances. A greater one reveals a later process.
	Epoch   uint64    `json:"epoch,omitempty"`
	Started time.Time `json:"started,omitzero"`
	// Joined is when the host last came up. A restart of the agent that keeps the lease does not
	// change it.
	Joined time.Time `json:"joined,omitzero"`
	// Services lists the host's services, sorted, as "web" or as "web.shop" for the namespace shop.
	// MoreServices counts the services that were left out to keep the record small.
	Services     []string  `json:"services,omitempty"`
	MoreServices int       `json:"more_services,omitempty"`
	Problems     []Problem `json:"problems,omitempty"`
	// Inferred is set if the leader wrote the record for a host that had instances but no record.
	Inferred bool `json:"inferred,omitempty"`
	// Draining is set during `muster agent drain`. If the lease then ends, the host has left, even
	// if the agent could not record its shutdown, and the leader sets Left.
	Draining bool `json:"draining,omitempty"`
	// Stopped is when the agent shut down and left its services registered for its next process.
	Stopped time.Time `json:"stopped,omitzero"`
	// Left is when the agent shut down drained, in maintenance, as a sidecar or without services.
	Left time.Time `json:"left,omitzero"`
	// Lost is when the leader found that the lease was gone although the host had not left.
	// LastContact is the approximate time of the lease's last renewal, and is set only with Lost.
	// It is zero if the lease was revoked, or was not renewed after an election.
	Lost        time.Time `json:"lost,omitzero"`
	LastContact time.Time `json:"last_contact,omitzero"`
	// Recovered lists the Services for which an instance that started after the host's last contact
	// has been healthy. The leader sets it.
	Recovered []string `json:"recovered,omitempty"`
}

// FollowsNothing is the value of Host.Follow for an agent that does not cache the registry.
const FollowsNothing = "none"

// A Problem is a condition that keeps an agent from doing its work.
type Problem struct {
	Part  string    `json:"part"` // the part's name in `muster agent status`
	Text  string    `json:"text"`
	Since time.Time `json:"since"`
}

// A State says whether a host is running.
type State string

// The states of a host.
const (
	Up      State = "up"
	Suspect State = "suspect" // the lease is overdue, but the cluster has not revoked it yet
	Lost    State = "lost"
	Left    State = "left"
)

// IsEmptyNode reports whether the host is a Kubernetes node without services. Autoscalers delete
// such nodes without stopping their agents.
func (h *Host) IsEmptyNode() bool { return h.Kubernetes && len(h.Services)+h.MoreServices == 0 }

// State returns the host's state, given whether h.Lease exists and whether that lease is suspect.
// A host is lost, or has left if it was draining or an empty node, as soon as its lease is gone,
// even before the leader has set h.Lost or h.Left.
func (h *Host) State(leaseExists, leaseSuspect bool) State {
	switch {
	case !h.Left.IsZero(), h.Draining && !leaseExists, h.IsEmptyNode() && h.Lost.IsZero() && !leaseExists:
		return Left
	case !h.Lost.IsZero() || !leaseExists:
		return Lost
	case leaseSuspect:
		return Suspect
	}
	return Up
}

// Vanished records that a service lost its last instance without a deregistration, or that it has an
// outage. The leader deletes the former when the service has an instance that is past starting.
type Vanished struct {
	Since    time.Time `json:"since"`
	Instance string    `json:"instance"`       // ID of the last instance
	Node     string    `json:"node,omitempty"` // host of the last instance, if it named one
	// Cause says what removed the instance. It is empty if the instance's lease ended.
	Cause string `json:"cause,omitempty"`
	// Outage is set once the service has been down for 30 s. It may still have instances, and only
	// its recovery ends the record. Instance is empty if the outage began without an instance.
	Outage bool `json:"outage,omitempty"`
	// Starting is set if no instance of the outage has ever been healthy or has left by accident.
	// Their removal then ends the record, unless the service has a minimum.
	Starting bool `json:"starting,omitempty"`
	// LostHost is set while only the loss of that host makes the outage critical. Draining or
	// forgetting the host then ends the record.
	LostHost string `json:"lost_host,omitempty"`
	// Revoked is set if a client revoked the instance's lease.
	Revoked bool `json:"revoked,omitempty"`
	// OriginalName, Addr and Tags are those of the last instance, so that a search still finds the
	// service. Tags may be incomplete.
	OriginalName string   `json:"original_name,omitempty"`
	Addr         string   `json:"addr,omitempty"`
	Tags         []string `json:"tags,omitempty"`
}

// The values of Vanished.Cause.
const (
	CauseDeleted      = "deleted"       // a client deleted the instance's key
	CauseChecksFailed = "checks_failed" // deregister_after removed the instance
	CauseCrashed      = "crashed"       // a container or the command of `muster registrar run` failed
	CauseOutage       = "outage"        // the instance is still registered, or left during the outage
)

// A Drain records a service's drained instances, so that they still count towards its minimum after
// they have left and the history is compacted.
type Drain struct {
	Key     string `json:"key"`            // the key of the latest override
	Created int64  `json:"created,string"` // the revision that created Key
	Healthy int    `json:"healthy"`        // the number of instances that count towards the minimum
	// Instances maps the ID of each drained instance to its host. It is nil if there are too many,
	// or if release 0.8.0 wrote the record. Healthy then holds for as long as Key does.
	Instances map[string]string `json:"instances,omitempty"`
}

// Passed records the checks with which a service last passed. Registrars read it to tell a mistyped
// check from one that an application fails on purpose.
type Passed struct {
	// Checks holds the checks' fingerprints, in order.
	Checks []string `json:"checks"`
	// Unused is when the leader noted that the service has no instances, or zero if it has some.
	Unused time.Time `json:"unused,omitzero"`
}

// A Record is one of the stored types.
type Record interface {
	Address | Host | Vanished | Drain | Passed
}

// Encode returns the stored form of r.
func Encode[R Record](r R) []byte {
	fields, _ := json.Marshal(r) // fails only for a time after the year 9999
	if len(fields) <= len("{}") {
		return fmt.Appendf(nil, `{"v":%d}`, formatVersion)
	}
	return fmt.Appendf(nil, `{"v":%d,%s`, formatVersion, fields[1:])
}

// Decode parses a stored value.
func Decode[R Record](value []byte) (r R, err error) {
	var head struct {
		Version int `json:"v"`
	}
	if err := json.Unmarshal(value, &head); err != nil {
		return r, fmt.Errorf("malformed record: %w", err)
	}
	if head.Version != formatVersion {
		return r, fmt.Errorf("record has format version %d, but this release reads version %d", head.Version, formatVersion)
	}
	if err := json.Unmarshal(value, &r); err != nil {
		return r, fmt.Errorf("malformed record: %w", err)
	}
	return r, nil
}
