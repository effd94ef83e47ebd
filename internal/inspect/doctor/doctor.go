// Package doctor holds the rules that say what is wrong with a cluster and what to do about it.
//
// The rules are pure functions of an [Exam]. `muster ctl doctor` gathers one from outside, at the members' client URLs. The overview
// route gathers one from inside, over the peer connections.
package doctor

import (
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/inspect/phrase"
)

// Exam is what was found out about a cluster.
type Exam struct {
	Members []*Member
	Strays  []Stray
	Now     time.Time
	// Inside tells that a member asked its peers, so client URLs were not tried.
	Inside bool
}

// Member is a member and what it answered.
type Member struct {
	*pb.Member
	Status *pb.StatusResponse // nil: it did not answer
	Error  string             // why not
	Waits  string             // what it waits for, if it is starting
	// Elsewhere is the member that answered at its URL instead, or 0.
	Elsewhere uint64
	// Older tells that it runs, but a release that cannot be asked from inside.
	Older        bool
	Vitals       *Vitals       // nil: they could not be read
	Ahead        time.Duration // how far its clock is ahead of the examiner's; known with Vitals
	Certificates []Certificate
}

// Vitals are what a member measures of itself.
type Vitals struct {
	Connected []uint64      `json:"connected"` // the peers that it reaches
	Diverged  []uint64      `json:"diverged"`
	Sync      time.Duration `json:"sync"` // mean of its latest log syncs
	DiskFree  int64         `json:"disk_free"`
	DiskSize  int64         `json:"disk_size"`
	Level     int           `json:"level"` // the feature level that it speaks
	Suspects  int           `json:"suspects"`
	// History is how many bytes a compaction would release. Retention is the effective
	// --auto-compaction-retention; it is empty if the member's release reports neither.
	History   int64  `json:"history,omitempty"`
	Retention string `json:"retention,omitempty"`
}

// Certificate is the validity of the certificate at a URL.
type Certificate struct {
	URL       string    `json:"url"`
	NotBefore time.Time `json:"not_before"`
	NotAfter  time.Time `json:"not_after"`
}

// Stray is an endpoint that leads to no member of the cluster.
type Stray struct {
	Endpoint string
	Error    string // empty: a member of another cluster answered
	Waits    string // what the member there waits for, if it is starting
}

// Trouble is something that is wrong, and what to do about it.
type Trouble struct {
	Problem phrase.Phrase `json:"problem"`
	Remedy  phrase.Phrase `json:"remedy"`
}

// Diagnose returns a summary and the troubles, the worst first.
func (e *Exam) Diagnose() (phrase.Phrase, []Trouble) {
	troubles := []Trouble{}
	for _, rule := range []func(report){e.quorum, e.absent, e.urls, e.corrupt, e.space, e.suspects, e.disks, e.clocks, e.expiring, e.versions} {
		rule(func(kind string, args ...any) {
			troubles = append(troubles, Trouble{phrase.New("trouble."+kind, args...), phrase.New("remedy."+kind, args...)})
		})
	}
	if len(troubles) > 0 {
		return phrase.New("cluster.troubled", "count", len(troubles)), troubles
	}
	kind, leader, rev := "cluster.well", "nobody", int64(0)
	if len(e.Members) == 1 && e.Inside {
		kind = "cluster.well_alone"
	}
	for _, m := range e.Members {
		if m.Status.GetLeader() == m.ID {
			leader = m.name()
		}
		rev = max(rev, m.Status.GetHeader().GetRevision())
	}
	return phrase.New(kind, "members", len(e.Members), "leader", leader, "rev", rev), troubles
}

func (m *Member) name() string {
	if m.Name != "" {
		return m.Name
	}
	return membership.FormatID(m.ID)
}

// TwoClusters returns what a member says of its flags if they lead to another cluster than its data.
func TwoClusters(st *pb.StatusResponse) (found []string) {
	for _, text := range st.GetErrors() {
		if text, ok := strings.CutPrefix(text, node.TwoClusters); ok {
			found = append(found, text)
		}
	}
	return found
}
