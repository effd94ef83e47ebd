package inspect

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/cmd/internal/support/release"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/identity/certmetric"
	"github.com/musterhq/muster/internal/limit/budget"
)

type overview struct {
	Summary      phrase.Phrase     `json:"summary"`
	Troubles     []doctor.Trouble  `json:"troubles"`
	ProblemCount int               `json:"problem_count"`
	Problems     []problem.Problem `json:"problems"`
	Hidden       int               `json:"hidden_critical"`
	Stale        bool              `json:"stale,omitempty"`
	ClusterID    string            `json:"cluster_id"`
	Member       string            `json:"member"`
	Leader       string            `json:"leader"`
	Term         uint64            `json:"term"`
	Rev          int64             `json:"rev"`
	OldestRev    int64             `json:"oldest_rev"`
	Keys         int64             `json:"keys"`
	Leases       int               `json:"leases"`
	Used         int64             `json:"used_bytes"`
	Quota        int64             `json:"quota_bytes"`
	Alarms       []string          `json:"alarms"`
	Members      []memberEntry     `json:"members"`
	Missing      []phrase.Phrase   `json:"missing"`
	FeatureLevel int               `json:"feature_level"`
}

type memberEntry struct {
	ID         string   `json:"id"`
	Name       string   `json:"name"`
	Leader     bool     `json:"leader"`
	Learner    bool     `json:"learner"`
	Reachable  bool     `json:"reachable"`
	PeerURLs   []string `json:"peer_urls"`
	ClientURLs []string `json:"client_urls"`
	Lag        uint64   `json:"lag"`
	// SupportedLevel is the highest feature level that the member supports, if it has responded.
	SupportedLevel int `json:"supported_level,omitempty"`
	progress
}

// progress holds the fields of a member's health report that are copied unchanged into the
// overview.
type progress struct {
	Version  string    `json:"version,omitempty"`
	Release  string    `json:"release,omitempty"`
	Started  time.Time `json:"started,omitzero"`
	Term     uint64    `json:"term"`
	Applied  uint64    `json:"applied"`
	Rev      int64     `json:"rev"`
	Used     int64     `json:"used_bytes"`
	Watchers int64     `json:"watchers"`
	SyncMS   float64   `json:"sync_ms"`

	Reads node.ReadState `json:"reads,omitempty"`
}

// health is the state that a member reports to its peers.
type health struct {
	progress
	Now          time.Time            `json:"now"`
	Leader       uint64               `json:"leader"`
	Quota        int64                `json:"quota"`
	Errors       []string             `json:"errors"`
	Vitals       doctor.Vitals        `json:"vitals"`
	Certificates []doctor.Certificate `json:"certificates"`
	// TrustProblem says why the member cannot obtain the CA keys or renew its certificates.
	TrustProblem string `json:"trust_problem,omitempty"`
}

var ownRelease = sync.OnceValue(release.Version)

func (a *API) localHealth() *health {
	st, v, samples := a.node.Status(), a.node.View(), a.sample()
	last := samples[len(samples)-1]
	syncTime := meanSync(samples[max(0, len(samples)-2)], last)
	h := &health{
		Version: server.EtcdVersion, Release: ownRelease(), Started: a.started,
		Term: st.Term, Applied: st.AppliedIndex, Rev: st.Revision, Used: st.InUse,
		Watchers: last.watchers, SyncMS: milliseconds(syncTime), Reads: st.Reads,
		Now: time.Now(), Leader: st.Leader, Quota: st.Quota, Errors: slices.Concat(st.Errors, alarms(v)),
		Vitals: doctor.Vitals{
			Connected: st.ConnectedPeers, Diverged: v.Diverged, Sync: syncTime, Level: int(machine.Latest),
			Suspects: v.Suspects, Overloaded: st.Overloaded, CheckpointError: st.CheckpointError,
		},
	}
	since := dater{samples: samples}.leaderlessSince()
	if st.Leader == 0 && !since.IsZero() && last.time.Sub(since) >= sampleEvery {
		h.Reads = cmp.Or(h.Reads, node.NotServing) // a member without a leader attempts no reads
	}
	h.Vitals.Release = h.Release
	h.Vitals.ClusterLevel, h.Vitals.MaxLevel = int(v.Level), a.member.MaxFeatureLevel()
	h.Vitals.History, h.Vitals.Retention = v.KV.HistoryBytes(), a.member.Retention()
	h.Vitals.Compacted = v.KV.CompactRev() > 0
	h.Vitals.MemoryUsed, h.Vitals.MemoryLimit, h.Vitals.Capacity = a.member.Memory()
	h.Vitals.MemoryFull = a.member.IsMemoryFull()
	h.Vitals.DiskFree, h.Vitals.DiskSize = a.member.Disk()
	h.Vitals.VolumeCapacity = a.member.VolumeCapacity()
	if err := a.member.History.Err(); err != nil {
		h.Vitals.HistoryError = err.Error()
	}
	for url, c := range a.member.Certificates() {
		h.Certificates = append(h.Certificates, doctor.DescribeCertificate(url, c))
	}
	for _, c := range a.member.Validities() {
		if c.Use == certmetric.CA || c.Use == certmetric.PeerCA {
			h.Vitals.CAs = append(h.Vitals.CAs, doctor.Validity{NotBefore: c.NotBefore, NotAfter: c.NotAfter})
		}
	}
	if err := a.member.TrustProblem(); err != nil {
		h.TrustProblem = err.Error()
	}
	slices.SortFunc(h.Certificates, func(a, b doctor.Certificate) int { return cmp.Compare(a.URL, b.URL) })
	return h
}

func alarms(v *machine.View) []string {
	names := []string{}
	for _, alarm := range v.ReportedAlarms(time.Now()) {
		if alarm.Type == machine.AlarmSuspect {
			names = append(names, "SUSPECT")
		} else {
			names = append(names, alarm.Type.String())
		}
	}
	return slices.Compact(names)
}

// overviewProblems is the maximum number of problems in the overview.
const overviewProblems = 50

// overview serves the cluster overview, which works without a quorum. Apart from the problems that
// the caller may see, it reveals only what MemberList, Status and /metrics also reveal.
func (a *API) overview(ctx context.Context, _ *query) (any, error) {
	s := a.takeSurvey(ctx)
	if err := budget.Build(ctx); err != nil {
		return nil, err
	}
	v, st := a.node.View(), a.node.Status()
	permit, err := a.member.Permit(ctx, v)
	if err != nil {
		return nil, newError(http.StatusUnauthorized, "login")
	}
	list := a.listProblems(a.diagnoseFor(v, permit, isRoot(ctx, v), s), "", overviewProblems)
	o := overview{
		Summary: list.Summary, Troubles: s.troubles, ProblemCount: list.Count, Problems: list.Problems, Stale: list.Stale, Missing: list.Missing,
		ClusterID: membership.FormatID(st.ClusterID), Member: explain.MemberName(s.members, st.ID), Leader: explain.MemberName(s.members, st.Leader),
		Term: st.Term, Rev: v.KV.Rev(), OldestRev: max(v.KV.CompactRev(), 1), Keys: v.KV.Keys(), Leases: v.Leases.Len(),
		Used: st.InUse, Quota: st.Quota, Alarms: alarms(v), Members: []memberEntry{},
		Hidden: list.HiddenCritical, FeatureLevel: int(v.Level),
	}
	var furthest uint64
	for _, r := range s.replies {
		if r.Health != nil {
			furthest = max(furthest, r.Health.Applied)
		}
	}
	for i, m := range s.members {
		entry := memberEntry{
			ID: membership.FormatID(m.ID), Name: explain.MemberName(s.members, m.ID), Leader: m.ID == st.Leader, Learner: m.IsLearner,
			PeerURLs: m.PeerURLs, ClientURLs: append([]string{}, m.ClientURLs...),
		}
		if h := s.replies[i].Health; h != nil {
			entry.Reachable, entry.progress, entry.Lag = true, h.progress, furthest-h.Applied
			entry.SupportedLevel = h.Vitals.Level
		}
		o.Members = append(o.Members, entry)
	}
	return o, nil
}

// toDoctorMember converts a member's reply into the input of the doctor's rules.
func toDoctorMember(m membership.Member, r reply) *doctor.Member {
	e := &doctor.Member{Member: &pb.Member{ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs, ClientURLs: m.ClientURLs, IsLearner: m.IsLearner}}
	if r.err != nil {
		e.Error = r.err.Error()
		if errors.Is(r.err, errStarting) {
			e.Waits = "loading its data"
		}
	} else if h := r.Health; h != nil {
		e.Status = &pb.StatusResponse{
			Header: &pb.ResponseHeader{Revision: h.Rev}, Version: h.Version, Leader: h.Leader, Errors: h.Errors, DbSizeInUse: h.Used, DbSizeQuota: h.Quota,
		}
		e.Reads = h.Reads
		e.Vitals, e.Certificates, e.Ahead = &h.Vitals, h.Certificates, h.Now.Sub(r.received).Round(time.Second)
	}
	return e
}
