package problem

import (
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/clip"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

// A Kind is a class of problems.
type Kind string

// The kinds of problems.
const (
	Cluster           Kind = "cluster"
	ServiceDown       Kind = "service_down"
	HostLost          Kind = "host_lost"
	ServiceVanished   Kind = "service_vanished"
	ServiceFailedOver Kind = "service_failed_over"
	LinkStale         Kind = "link_stale"
	Quota             Kind = "quota"
	ServiceDegraded   Kind = "service_degraded"
	AgentStuck        Kind = "agent_stuck"
	DeadLetters       Kind = "dead_letters"
	SubscriberFailing Kind = "subscriber_failing"
	ConfigStuck       Kind = "config_stuck"
	ConfigRejected    Kind = "config_rejected"
	ConfigAbandoned   Kind = "config_abandoned"
	ConfigDeleted     Kind = "config_deleted"
	Certificate       Kind = "certificate"
	BackupLate        Kind = "backup_late"
	BackupUnverified  Kind = "backup_unverified"
)

// Kinds lists all kinds, in the order in which problems of equal severity are listed.
var Kinds = []Kind{
	Cluster, ServiceDown, HostLost, ServiceVanished, ServiceFailedOver, LinkStale, Quota, ServiceDegraded, AgentStuck, DeadLetters, Certificate,
	BackupLate, BackupUnverified, ConfigRejected, ConfigAbandoned, ConfigStuck, ConfigDeleted,
	SubscriberFailing,
}

// A Severity says how urgent a problem is.
type Severity string

// The severities.
const (
	Critical Severity = "critical" // requests fail now
	Warning  Severity = "warning"
)

// Severities lists all severities, the most urgent first.
var Severities = []Severity{Critical, Warning}

const (
	maxNames = 20  // the most names in Problem.Services or Problem.Nodes
	maxText  = 600 // the most bytes of a stored text that a phrase quotes
)

// A Problem is one entry of the list. The fields from Service on name its subject, and are set only
// where they apply.
type Problem struct {
	ID       string   `json:"id"` // stays the same while the problem lasts
	Kind     Kind     `json:"kind"`
	Severity Severity `json:"severity"`
	Start
	Problem phrase.Phrase `json:"problem"`
	Cause   phrase.Phrase `json:"cause"`
	Remedy  phrase.Phrase `json:"remedy"`

	Service  string   `json:"service,omitempty"`
	Services []string `json:"services,omitempty"` // affected services, the worst affected first
	Node     string   `json:"node,omitempty"`
	Nodes    []string `json:"nodes,omitempty"` // set if the problem covers several hosts
	Member   string   `json:"member,omitempty"`
	DC       string   `json:"dc,omitempty"`
	Queue    []byte   `json:"queue,omitempty"`
	Topic    []byte   `json:"topic,omitempty"`
	Cursor   []byte   `json:"cursor,omitempty"`
	Seq      int64    `json:"seq,omitempty"` // the message on which the cursor's subscriber fails
	Prefix   []byte   `json:"prefix,omitempty"`
	Key      []byte   `json:"key,omitempty"`

	// AffectedNodes holds the host of each failing instance, whereas Node is that of the cause.
	AffectedNodes []string `json:"-"`
	// Check and instance are the IDs of those that the cause names.
	Check    string `json:"-"`
	instance string
}

// A Start says when a condition began. The zero value means that the time is unknown.
type Start struct {
	Since   time.Time `json:"since,omitzero"`
	AtLeast bool      `json:"since_at_least,omitempty"` // the condition may have begun earlier
}

// earlier returns the earlier of two starts. It ignores an unknown start.
func (a Start) earlier(b Start) Start {
	if a.Since.IsZero() || !b.Since.IsZero() && b.Since.Before(a.Since) {
		return b
	}
	return a
}

// later returns the later of two starts.
func (a Start) later(b Start) Start {
	if b.Since.After(a.Since) {
		return b
	}
	return a
}

// A Finding is a problem that has been found but not yet described.
type Finding struct {
	ID       string
	Kind     Kind
	Severity Severity
	// Position is the finding's sort key. It stays valid as a place in the list after the problem
	// has cleared.
	Position string
	// Planned is set if an operator has taken a service out of traffic. That is no incident.
	Planned bool

	describe func() Problem
	divide   func(whole Problem) []Problem // may be nil; see Incidents
}

func newFinding(kind Kind, severity Severity, subject string, describe func() Problem) Finding {
	id := string(kind) + "/" + subject
	position := string([]byte{'a' + byte(slices.Index(Severities, severity)), 'a' + byte(slices.Index(Kinds, kind)), '-'}) + subject
	return Finding{ID: id, Kind: kind, Severity: severity, Position: position, describe: describe}
}

// Describe returns the problem with its time, cause and remedy. Its Start is zero if no record says
// when it began.
func (f Finding) Describe() Problem {
	p := f.DescribeInFull()
	p.Services, p.Nodes = p.Services[:min(len(p.Services), maxNames)], p.Nodes[:min(len(p.Nodes), maxNames)]
	return p
}

// DescribeInFull is like Describe, but lists all services and hosts.
func (f Finding) DescribeInFull() Problem {
	p := f.describe()
	p.ID, p.Kind, p.Severity = f.ID, f.Kind, f.Severity
	return p
}

// A State holds a member's state as one caller may see it.
type State struct {
	// Now is the current time. Without a quorum it is the time at which the state stopped changing,
	// so that nothing becomes overdue merely because it cannot be written.
	Now time.Time
	// Readable reports whether the caller may read a key range.
	Readable func(interval.Range) bool
	History  History

	Troubles []Trouble
	Registry *catalog.Snapshot // nil if the registry is not loaded
	// Unwell holds the services of Registry that an [Index] selected.
	Unwell   []*catalog.ServiceView
	Hosts    hosts.Source
	Vanished []*hosts.Entry[hostrecord.Vanished]
	Links    []linkstate.Copy
	Quotas   []machine.PrefixQuota
	Queues   []Queue  // the queues with dead letters that the caller may read
	Pauses   []Pause  // of the queues that the caller may read
	Backups  []Backup // the archives whose records the caller may read
	// Subscribers holds the failing subscribers of the topics that the caller may read.
	Subscribers []Subscriber
	// Settings holds the settings that may have a problem, if the caller may read them.
	Settings []rollout.Status
	// Enrollment is nil unless the cluster has CAs and the caller is root.
	Enrollment *Enrollment
}

// A History reads keys and says when they changed. A time that is unknown is the zero Start.
type History interface {
	// Written returns the time of the last write to an existing key.
	Written(key string) Start
	// WrittenAfter returns the time of an existing key's first write after rev, or of its last write
	// if there is none. Writes before a deletion do not count.
	WrittenAfter(key string, rev int64) Start
	// Deleted returns the time of the last deletion of a key with the prefix.
	Deleted(prefix string) Start
	// Starting returns the time since which an instance has been starting. An agent that restarts
	// writes the instance again, which does not change that time.
	Starting(ref registry.Ref) Start
	// Value returns the current value of a key, or nil.
	Value(key string) []byte
	// Removed returns the instances of a service that were removed after its last outage ended or
	// was forgotten.
	Removed(n catalog.ServiceName) []Removal
	// Withdrawal returns the revisions of the drain or maintenance in an existing override key.
	Withdrawal(key string) Withdrawal
}

// A Removal names an instance and the revision that removed it.
type Removal struct {
	ID, Node string
	Rev      int64
}

// A Withdrawal holds the revisions of a drain or maintenance. Extending a drain, or changing it into
// maintenance, does not begin another.
type Withdrawal struct {
	Key                     string
	Created, Began, Written int64
}

// A Trouble is a problem of the cluster, with its start if that is known.
type Trouble struct {
	doctor.Trouble
	Start
}

// Find returns the problems in s, most severe first.
func Find(s *State) []Finding { return evaluate(s).found }

func evaluate(s *State) *evaluation {
	e := &evaluation{State: s, wholeRegistry: s.mayReadPrefix(linkstate.Reserved), explained: map[catalog.ServiceName]bool{}, remote: map[string][]string{}}
	e.down, e.lostHosts = map[string]bool{}, map[string][]string{}
	// A rule may take over the consequences of its problems from the rules that follow it.
	e.checkCluster()
	e.checkHosts()
	e.checkServices()
	e.checkMassExpiry()
	e.checkVanished()
	e.checkLinks()
	e.checkQuotas()
	e.checkQueues()
	e.checkSubscribers()
	e.checkSettings()
	e.checkCertificates()
	e.checkBackups()
	slices.SortFunc(e.found, func(a, b Finding) int { return strings.Compare(a.Position, b.Position) })
	return e
}

// An evaluation is the state of one call of Find.
type evaluation struct {
	*State
	found         []Finding
	wholeRegistry bool // the caller may read all of Muster's own keys
	// explained holds the services without instances that another problem already accounts for.
	explained map[catalog.ServiceName]bool
	// remote lists, by data centre, the services whose lookups are answered from it.
	remote map[string][]string
	// massExpiry is when the leases that are now suspect began to expire, or zero. expiredHosts holds
	// the lost hosts that the problem of those leases covers.
	massExpiry   time.Time
	expiredHosts []host
	// suspects is the trouble of those leases, and silenced holds the services that it covers.
	suspects *Trouble
	silenced []*census
	// lostHosts lists, by service, the lost hosts that are neither drained nor replaced.
	lostHosts map[string][]string
	// down holds the services that a critical problem covers.
	down map[string]bool
}

func (e *evaluation) add(kind Kind, severity Severity, subject string, describe func() Problem) {
	e.found = append(e.found, newFinding(kind, severity, subject, describe))
}

func (s *State) mayReadPrefix(p string) bool { return s.Readable(interval.Prefix([]byte(p))) }

func (s *State) mayReadKey(key string) bool { return s.Readable(interval.Point([]byte(key))) }

// recorded returns the Start for a time from a record. Any client may have written the record, and
// its clock may be wrong, so a time that is not in the past counts as unknown.
func (s *State) recorded(t time.Time) Start {
	const clockSkew = 5 * time.Second
	if t.Unix() <= 0 || t.After(s.Now.Add(clockSkew)) {
		return Start{}
	}
	return Start{Since: t.UTC()}
}

// quote returns a stored text in a form that fits into a phrase: on one line, and bounded.
func quote(text string) string {
	return termescape.Text(strings.Join(strings.Fields(clip.After(text, maxText)), " "))
}
