// Package history, which may change in any release, keeps a member's record of what happened, when,
// and who did it.
//
// The record is not replicated state. It creates no revisions, outlasts compactions, and works without
// a quorum. Every member records the commands that it applies, and sends the events that only it has
// seen to its peers. A reader merges the members' records with [Merge].
//
// # Files
//
// Each [Kind] has its own series of files, KIND-TIME.v1.jsonl, and its own size limit, so that a flood
// of one kind displaces no other. A line is an [Event], and begins with its time in UTC. A later line
// with the same ID and time replaces an earlier one. The file "state" holds the position in the raft log
// up to which commands are recorded, and the known gaps.
//
// A member that joins later copies a peer's files (copy.go). A copy is named
// KIND-TIME-TIME.v1.jsonl after the period that it covers, and is never appended to.
//
// # Failures
//
// Recording never blocks and never fails. Events wait in a bounded queue while they cannot be written,
// and an overflow leaves a [Gap].
package history

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/clip"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// A Kind is a class of events.
type Kind string

// The kinds of events.
const (
	Incident Kind = "incident" // a problem of a service, a host or the cluster
	Change   Kind = "change"   // drains, policies, quotas, compactions and chosen keys
	Access   Kind = "access"   // users, roles, groups, tokens, identities and CAs
	Member   Kind = "member"   // membership, starts, elections and alarms
	Host     Kind = "host"     // agents that enroll, start, stop or leave
	Export   Kind = "export"   // downloads of all data or of the CA keys
	Login    Kind = "login"
	Refusal  Kind = "refusal"
)

// Kinds lists all kinds.
var Kinds = []Kind{Incident, Change, Access, Member, Host, Export, Login, Refusal}

// An Event is one entry of the history. It holds no value, password or token.
type Event struct {
	Time   time.Time `json:"time"`
	ID     string    `json:"id"`
	Kind   Kind      `json:"kind"`
	Action string    `json:"action"`
	Detail string    `json:"detail,omitempty"`

	User string `json:"user,omitempty"` // as authenticated; in a refusal, as claimed
	From string `json:"from,omitempty"` // the client's address
	// Automatic is set if the cluster acted by itself.
	Automatic bool `json:"automatic,omitempty"`

	Services []string `json:"services,omitempty"`
	Hosts    []string `json:"hosts,omitempty"`
	// Key is the key that a reader must be allowed to read, or their prefix for an incident or a count
	// of keys. If it is empty, only root may see the event.
	Key []byte `json:"key,omitempty"`
	// Views describe the event to those who may not read Key, the most detailed first. They are
	// stored, but no query returns them.
	Views []View `json:"views,omitempty"`
	// Covered is set if another event reports this one to those who may read Key, as a lost host
	// does the outages of its services.
	Covered bool `json:"covered,omitempty"`

	Count int `json:"count,omitempty"` // of occurrences, if repetitions are counted

	// The remaining fields describe an incident.
	Severity string    `json:"severity,omitempty"`
	State    State     `json:"state,omitempty"`
	Until    time.Time `json:"until,omitzero"`    // when it was last seen
	Seconds  int64     `json:"seconds,omitempty"` // the total length of its occurrences
	// Cause tells a problem's causes apart, if its ID does not, and Check is the health check that
	// failed first. They are stored, but [Merge] removes them.
	Cause string `json:"cause,omitempty"`
	Check string `json:"check,omitempty"`
	// Observer names the member if the problem is known to have existed only in its view.
	Observer string `json:"observer,omitempty"`
}

// A View replaces an event's detail and hosts for those who may read all of its keys.
type View struct {
	Keys   []string `json:"keys"` // one that ends in a slash is a prefix
	Detail string   `json:"detail"`
	Hosts  []string `json:"hosts,omitempty"`
}

// A State says whether an incident is over.
type State string

// The states of an incident.
const (
	Ongoing     State = "ongoing"
	Ended       State = "ended"
	Interrupted State = "interrupted" // the members that saw it stopped before it ended
)

// Limits of one event.
const (
	maxText  = 4 << 10
	maxName  = 300
	maxNames = 500
)

// bounded returns e within the limits, and with the name under which people see its user.
func (e Event) bounded() Event {
	e.User = enroll.ShownUser(e.User)
	e.Time, e.Detail, e.User = e.Time.UTC(), clip.After(e.Detail, maxText), clip.After(e.User, maxName)
	e.Services, e.Hosts = e.Services[:min(len(e.Services), maxNames)], e.Hosts[:min(len(e.Hosts), maxNames)]
	if len(e.Key) > maxText {
		e.Key = nil
	}

	e.Views = slices.Clone(e.Views)
	for i, v := range e.Views {
		e.Views[i].Detail, e.Views[i].Hosts = clip.After(v.Detail, maxText), v.Hosts[:min(len(v.Hosts), maxNames)]
	}
	return e
}

// A Place is a position in the history.
type Place struct {
	Time time.Time `json:"time"`
	ID   string    `json:"id"`
}

// Place returns the event's position, which also identifies it.
func (e *Event) Place() Place { return Place{e.Time, e.ID} }

// Compare orders places from old to new.
func (p Place) Compare(q Place) int {
	return cmp.Or(p.Time.Compare(q.Time), strings.Compare(p.ID, q.ID))
}

func newestFirst(events []Event) {
	slices.SortStableFunc(events, func(a, b Event) int { return b.Place().Compare(a.Place()) })
}

// A Gap is a period for which one member lacks events.
type Gap struct {
	Cause Cause     `json:"cause"`
	Kind  Kind      `json:"kind,omitempty"` // empty for all kinds
	From  time.Time `json:"from,omitzero"`
	To    time.Time `json:"to"`
}

// A Cause is the reason for a gap.
type Cause string

// The causes of gaps.
const (
	Began   Cause = "began"   // the member began to record after the cluster was created
	Skipped Cause = "skipped" // it loaded a checkpoint in place of commands
	Dropped Cause = "dropped" // its queue overflowed
	Trimmed Cause = "trimmed" // the events were too old or too many
	Damaged Cause = "damaged" // a file could not be read
	Capped  Cause = "capped"  // a query matched too many incidents
)
