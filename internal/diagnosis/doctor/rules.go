package doctor

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

const (
	// slowSync is the threshold for reporting slow disk syncs. They delay all writes, because each
	// write waits until a majority has synced.
	slowSync = 100 * time.Millisecond
	// maxClockSkew is the largest clock difference that is not reported. It is larger than the
	// measurement error, which is the one-second resolution of the HTTP Date header plus a round
	// trip.
	maxClockSkew = 3 * time.Second
	minDiskFree  = 0.05 // minimum free fraction of the file system
	logRoom      = 1e9  // bytes that the log may take
)

// A report function adds a problem of the given kind to the result. The problem's description and
// remedy are looked up under the phrase names trouble.KIND and remedy.KIND.
type report func(kind string, args ...any)

// measured returns the members whose vitals are known.
func (e *Exam) measured() []*Member {
	return slices.DeleteFunc(slices.Clone(e.Members), func(m *Member) bool { return m.Vitals == nil })
}

// hasLeader reports whether any member knows of a leader.
func (e *Exam) hasLeader() bool {
	return slices.ContainsFunc(e.Members, func(m *Member) bool { return m.Status.GetLeader() != 0 })
}

// isLeader reports whether any member names m as its leader.
func (e *Exam) isLeader(m *Member) bool {
	return slices.ContainsFunc(e.Members, func(o *Member) bool { return o.Status.GetLeader() == m.ID })
}

// isConnected reports whether the other members show that m is running. If they are remote and
// report only that they have a leader, m has the benefit of the doubt.
func (e *Exam) isConnected(m *Member) bool {
	vouched := e.IsRemote() && len(e.measured()) == 0 && e.hasLeader()
	if m.AnswersPeers != nil {
		vouched = *m.AnswersPeers
	}
	return (vouched || e.hasConnection(m)) && !e.isFrozen(m)
}

// ignoresPeers reports whether m has not answered another member's query.
func (e *Exam) ignoresPeers(m *Member) bool {
	return (e.Inside && m.Status == nil) || (m.AnswersPeers != nil && !*m.AnswersPeers)
}

// isFrozen reports whether m's process exists but does not run. Such a process keeps its connections
// open, so m also counts as frozen if it ignored a peer's query and there is no leader.
func (e *Exam) isFrozen(m *Member) bool {
	return m.Stalled || e.ignoresPeers(m) && !e.hasLeader() && e.hasConnection(m)
}

// trustsLeader reports whether there is a leader whose own connections are unknown, and which is
// not known to be down. A leader without a quorum soon steps down, so there is then a quorum.
func (e *Exam) trustsLeader() bool {
	return slices.ContainsFunc(e.Members, func(m *Member) bool {
		return e.isLeader(m) && m.Vitals == nil && (m.Status != nil || e.isConnected(m) || len(e.measured()) == 0)
	})
}

// hasConnection reports whether another member has a connection to m.
func (e *Exam) hasConnection(m *Member) bool {
	return slices.ContainsFunc(e.measured(), func(o *Member) bool { return o != m && slices.Contains(o.Vitals.Connected, m.ID) })
}

// isCutOff reports whether m responds, although the other members cannot reach it.
func (e *Exam) isCutOff(m *Member) bool {
	hasWitness := slices.ContainsFunc(e.measured(), func(o *Member) bool { return o != m })
	return m.Status != nil && !e.isConnected(m) && hasWitness
}

func (e *Exam) checkQuorum(add report) {
	voters := 0
	var missing []string
	for _, m := range e.Members {
		if m.IsLearner {
			continue
		}
		voters++
		if m.Status == nil && !e.isConnected(m) {
			name := m.name()
			if m.Waits != "" {
				name += " (which is starting)"
			}
			missing = append(missing, name)
		}
	}
	if need := voters/2 + 1; voters-len(missing) < need && !e.trustsLeader() {
		add("no_quorum", "need", need, "voters", voters, "members", e.joinNames(missing))
	} else if !e.hasLeader() {
		add("no_leader")
	}
}

// joinNames joins member names with "and". If the report is collected inside the cluster, it uses
// commas instead, because the console may translate that report into another language.
func (e *Exam) joinNames(names []string) string {
	if e.Inside {
		return strings.Join(names, ", ")
	}
	return strings.Join(names, " and ")
}

func (e *Exam) checkAbsent(add, addUnstarted report) {
	for _, m := range e.Members {
		urls := m.ClientURLs
		if e.Inside || m.AnswersPeers != nil && e.isFrozen(m) {
			urls = m.PeerURLs
		}
		switch {
		case slices.ContainsFunc(e.measured(), func(o *Member) bool { return slices.Contains(o.Vitals.Diverged, m.ID) }):
			add("diverged", "member", m.name())
		case m.Status != nil || e.isConnected(m):
		case m.Waits != "":
			add("starting", "member", m.name(), "waits", m.Waits)
		case e.isFrozen(m):
			add("frozen", "member", m.name(), "urls", strings.Join(urls, ","))
		case m.Name == "":
			args := []any{"member", m.name(), "urls", strings.Join(m.PeerURLs, ",")}
			if e.unstartedRemedy() == "never_started_start" {
				args = append(args, "flags", e.joinFlags(m))
			}
			addUnstarted("never_started", args...)
		default:
			add("down", "member", m.name(), "urls", strings.Join(urls, ","), "error", m.Error)
		}
	}
}

func (e *Exam) checkURLs(add report) {
	for _, s := range e.Strays {
		switch {
		case s.Error == "":
			add("foreign_endpoint", "endpoint", s.Endpoint)
		case s.Waits != "":
			add("starting_endpoint", "endpoint", s.Endpoint, "waits", s.Waits)
		default:
			add("dead_endpoint", "endpoint", s.Endpoint, "error", s.Error)
		}
	}
	for _, m := range e.Members {
		switch silent := m.Status == nil && e.isConnected(m); {
		case silent && e.Inside && m.Waits != "":
			add("starting", "member", m.name(), "waits", m.Waits)
		case silent && e.ignoresPeers(m):
			add("silent", "member", m.name(), "error", m.Error)
		case silent && (m.Reads == node.CatchingUp || m.Reads == node.NotServing):
			// It cannot check a login that it has not applied.
		case (silent || m.Via != "") && (!e.IsRemote() || m.Elsewhere != 0):
			other := "nobody"
			if i := slices.IndexFunc(e.Members, func(o *Member) bool { return o.ID == m.Elsewhere }); i >= 0 {
				other = e.Members[i].name()
			}
			if m.OtherCluster {
				other = "another cluster"
			}
			add("client_url", "member", m.name(), "urls", strings.Join(m.ClientURLs, ","), "other", other)
		case e.isCutOff(m):
			add("peer_url", "member", m.name(), "urls", strings.Join(m.PeerURLs, ","), "id", membership.FormatID(m.ID))
		}
	}
}

func (e *Exam) checkCorruption(add report) {
	if e.hasAlarm(pb.AlarmType_CORRUPT) {
		add("corrupt")
	}
}

func (e *Exam) checkOverload(add report) {
	for _, m := range e.measured() {
		if m.Vitals.Overloaded {
			add("overloaded", "member", m.name())
		}
	}
}

func (e *Exam) checkSuspects(add report) {
	suspects := 0
	for _, m := range e.measured() {
		suspects = max(suspects, m.Vitals.Suspects)
	}
	if suspects > 0 {
		add("suspects", "count", suspects)
	}
}

func (e *Exam) checkDisks(add report) {
	for _, m := range e.measured() {
		v := m.Vitals
		if v.Sync >= slowSync {
			add("slow_disk", "member", m.name(), "duration", v.Sync.Round(time.Millisecond))
		}
		if v.HistoryError != "" {
			add("history_unwritable", "member", m.name(), "error", v.HistoryError)
		}
		if v.CheckpointError != "" {
			add("checkpoint_failing", "member", m.name(), "error", v.CheckpointError)
		}
		// A small fraction of a large disk may still hold all of the member's files a second time.
		needed := logRoom + 3*m.Status.GetDbSize()
		if v.DiskFree < needed && float64(v.DiskFree) < minDiskFree*float64(v.DiskSize) {
			add("full_disk", "member", m.name(), "free", phrase.Bytes(v.DiskFree), "size", phrase.Bytes(v.DiskSize))
		}
	}
}

func (e *Exam) checkClocks(add report) {
	members := e.measured()
	if len(members) < 2 {
		return
	}
	slices.SortFunc(members, func(a, b *Member) int { return cmp.Compare(a.Ahead, b.Ahead) })
	middle := members[len(members)/2].Ahead
	for _, m := range members {
		if off := m.Ahead - middle; off >= maxClockSkew {
			add("clock_ahead", "member", m.name(), "duration", off)
		} else if -off >= maxClockSkew {
			add("clock_behind", "member", m.name(), "duration", -off)
		}
	}
	if middle.Abs() >= maxClockSkew && !e.Inside {
		add("own_clock", "duration", middle.Abs())
	}
}

func (e *Exam) checkVersions(add report) {
	type release struct {
		level   int
		version string
	}
	running, oldest := map[release][]string{}, release{level: math.MaxInt}
	for _, m := range e.Members {
		if m.Status == nil || m.Vitals == nil {
			continue
		}
		r := release{max(1, m.Vitals.Level), m.Status.GetVersion()}
		running[r] = append(running[r], m.name())
		if r.level < oldest.level || r.level == oldest.level && r.version < oldest.version {
			oldest = r
		}
	}
	if len(running) > 1 {
		add("versions", "members", e.joinNames(running[oldest]))
	}
}

// MixedReleases returns the release of each member whose vitals are known, or "" if all run the
// same one. Different releases are a trouble only if they also differ in their features, which
// checkVersions tests. Otherwise they work together without restriction.
func (e *Exam) MixedReleases() string {
	members := e.measured()
	if !slices.ContainsFunc(members, func(m *Member) bool { return m.Vitals.Release != members[0].Vitals.Release }) {
		return ""
	}
	var list []string
	for _, m := range members {
		list = append(list, m.name()+" runs "+cmp.Or(m.Vitals.Release, "etcd"))
	}
	return strings.Join(list, ", ")
}
