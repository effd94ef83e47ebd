// Package doctor contains the rules that diagnose cluster problems and suggest remedies.
//
// The rules are pure functions of an [Exam]. "muster ctl doctor" collects an Exam through the
// members' client URLs. The /v1/inspect/overview route collects an Exam inside the cluster, over
// the peer connections.
//
// A member serves if a linearizable read through it succeeds. A check is incomplete if it could not
// run, or a voter is still catching up.
//
// # Thresholds
//
//   - A certificate is reported in the last fifth of its lifetime, once a member's has at most 14
//     days left, a CA 30, or a running host's 6.
//   - The store is reported when live data uses 80 % of the quota. Unless the retention is "auto",
//     history counts too. If history is never compacted and takes most of the used space, the
//     threshold is 50 %.
//   - With the retention "auto", a larger volume is advised when live data takes three quarters of
//     the store that a member's volume allows, unless the quota is the lower limit.
//   - --follow=used is advised when the number of agents that cache the whole registry, multiplied
//     by the number of instances, exceeds one million.
//   - Finishing an upgrade is advised while --max-feature-level holds it.
//
// # Memory
//
// A member's capacity is the largest store that fits its memory. These conditions are troubles:
//
//   - A member refuses some clients for lack of memory.
//   - A member uses three quarters of its memory or of GOMEMLIMIT, not counting garbage.
//   - The store is more than an eighth above a member's capacity, so that a snapshot from the
//     leader may not fit. With the retention "auto", only live data counts.
//   - A store without a retention is mostly history, and takes half of a member's capacity, or
//     three quarters if it has ever been compacted.
//
// Another quota is advised if the quota is more than an eighth above the smallest capacity, or is
// three quarters full although all members have room.
package doctor

import (
	"cmp"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// An Exam holds the facts collected about a cluster.
type Exam struct {
	Members []*Member
	Strays  []Stray
	Now     time.Time // by the clock that certificates use
	// Inside is set if a member collected the facts from its peers. In that case the client URLs
	// were not tested.
	Inside bool

	EndpointHasLeader bool // one of the command's endpoints knows of a leader
}

// A Member is a cluster member and its responses.
type Member struct {
	*pb.Member
	Status *pb.StatusResponse // nil if the member did not respond
	Error  string             // the reason why Status is nil
	Waits  string             // the startup status, if the member is starting
	// Via is the endpoint at which the member responded, if it did not at its client URLs.
	Via string
	// AnswersPeers, if set, says whether a member without Status answered another member's query.
	AnswersPeers *bool
	// Stalled is set if the member accepts connections but sends nothing.
	Stalled bool
	// Elsewhere is the ID of a different member that responded at this member's URL, or 0.
	Elsewhere uint64
	// OtherCluster is set if a member of another cluster responded at this member's URL.
	// Unrelated is then set if that cluster is known not to be a copy of this one.
	OtherCluster, Unrelated bool
	// RefusedForMemory is set if the member refused to report its vitals for lack of memory.
	RefusedForMemory bool
	// Reads says whether linearizable reads through the member succeed.
	Reads  node.ReadState
	Vitals *Vitals // nil if unavailable
	// Ahead is how far the member's clock is ahead of the clock of the process that collected the
	// Exam. It is valid only if Vitals is set.
	Ahead        time.Duration
	Certificates []Certificate
}

// Vitals are a member's own measurements.
type Vitals struct {
	Connected []uint64      `json:"connected"` // IDs of the connected peers
	Diverged  []uint64      `json:"diverged"`
	Sync      time.Duration `json:"sync"` // mean duration of recent log syncs
	DiskFree  int64         `json:"disk_free"`
	DiskSize  int64         `json:"disk_size"`
	Level     int           `json:"level"` // highest supported feature level
	Suspects  int           `json:"suspects"`
	// HistoryError says why the member cannot write its history of events.
	HistoryError string `json:"history_error,omitempty"`
	// CheckpointError says why the member's checkpoints keep failing.
	CheckpointError string `json:"checkpoint_error,omitempty"`
	// Overloaded is set while many hosts wait for the member.
	Overloaded bool `json:"overloaded,omitempty"`
	// ClusterLevel is the cluster's feature level. MaxLevel is the member's --max-feature-level.
	ClusterLevel int `json:"cluster_level,omitempty"`
	MaxLevel     int `json:"max_level,omitempty"`
	// History is the number of bytes that a compaction would release. Retention is the effective
	// --auto-compaction-retention. Retention is empty if the member runs etcd, which reports
	// neither field.
	History   int64  `json:"history,omitempty"`
	Retention string `json:"retention,omitempty"`
	// Compacted is set if the store has ever been compacted.
	Compacted bool `json:"compacted,omitempty"`
	// MemoryUsed excludes garbage. Capacity is the size of the largest store that fits the machine;
	// unlike MemoryLimit, it ignores GOMEMLIMIT. Each is 0 if unknown.
	MemoryUsed  int64 `json:"memory_used,omitempty"`
	MemoryLimit int64 `json:"memory_limit,omitempty"`
	Capacity    int64 `json:"capacity,omitempty"`
	// MemoryFull is set while the member refuses some clients for lack of memory.
	MemoryFull bool `json:"memory_full,omitempty"`
	// VolumeCapacity is the size of the largest store that fits the member's volume, or 0 if that
	// is unknown, as it is to "muster ctl doctor".
	VolumeCapacity int64 `json:"volume_capacity,omitempty"`
	// Release is the member's release of Muster. etcd does not report it.
	Release string `json:"release,omitempty"`
	// CAs holds the validity of the CAs with which the member verifies clients and peers.
	CAs []Validity `json:"cas,omitempty"`
}

// A Stray is an endpoint that does not belong to any member of the cluster.
type Stray struct {
	Endpoint string
	Error    string // why the endpoint failed; empty if it belongs to another cluster
	Waits    string // the startup status, if the endpoint's member is starting
	Related  bool   // its cluster and the examined one descend from the same data
}

// A Trouble is a problem and its remedy.
type Trouble struct {
	Problem phrase.Phrase `json:"problem"`
	Remedy  phrase.Phrase `json:"remedy"`
}

// newRemedy returns a remedy with the arguments of its problem.
func newRemedy(kind string, args []any) phrase.Phrase {
	p := phrase.New("remedy."+kind, args...)
	if kind == "diverged" || kind == "never_started" || kind == "down" { // they name the member in commands
		return phrase.New(p.Kind, append(slices.Clip(args), "member", termescape.ShellArgs(p.Args["member"]))...)
	}
	return p
}

// Diagnose returns a summary and the problems found, most severe first. A summary that all is well
// holds only if there are no [Exam.Gaps].
func (e *Exam) Diagnose() (phrase.Phrase, []Trouble) {
	troubles := []Trouble{}
	withRemedy := func(remedy string) report {
		return func(kind string, args ...any) {
			troubles = append(troubles, Trouble{
				phrase.New("trouble."+kind, args...), newRemedy(cmp.Or(remedy, kind), args),
			})
		}
	}
	add := withRemedy("")

	// Advice to start, replace or reconnect a member would favour one of two clusters.
	e.checkTwoClusters(withRemedy("two_clusters"))
	own := e.withoutOtherCluster()
	addMembership, addUnstarted := add, withRemedy(own.unstartedRemedy())
	if len(troubles) > 0 {
		addMembership = withRemedy("two_clusters_first")
		addUnstarted = addMembership
	}
	if len(own.Members) == len(e.Members) {
		own.checkQuorum(addMembership)
	}
	own.checkAbsent(addMembership, addUnstarted)
	own.checkURLs(addMembership)
	own.checkServing(addMembership)

	for _, rule := range []func(report){
		own.checkCorruption, own.checkSpace, own.checkMemory, own.checkOverload, own.checkSuspects, own.checkDisks,
		own.checkClocks, own.checkCertificates, own.checkAuthorities, own.checkVersions,
	} {
		rule(add)
	}
	if len(troubles) > 0 {
		return phrase.New("cluster.troubled", "count", len(troubles)), troubles
	}
	kind, leader, rev := "cluster.well", "nobody", int64(0)
	if len(e.Members) == 1 {
		kind = "cluster.well_alone"
	}
	voters := 0
	for _, m := range e.Members {
		if !m.IsLearner {
			voters++
		}
		if m.Status.GetLeader() == m.ID || m.Status == nil && e.isLeader(m) {
			leader = m.name()
		}
		rev = max(rev, m.Status.GetHeader().GetRevision())
	}
	args := []any{"members", len(e.Members), "leader", leader, "rev", rev}
	if voters < len(e.Members) {
		kind, args = "cluster.well_learners", append(args, "voters", voters)
	}
	return phrase.New(kind, args...), troubles
}

// IsRemote reports whether members responded, but none at its client URLs, as through a tunnel. The
// silence of the others then says nothing about them.
func (e *Exam) IsRemote() bool {
	return slices.ContainsFunc(e.Members, func(m *Member) bool { return m.Via != "" }) &&
		!slices.ContainsFunc(e.Members, func(m *Member) bool { return m.Status != nil && m.Via == "" })
}

func (m *Member) name() string {
	return cmp.Or(m.Name, membership.FormatID(m.ID))
}
