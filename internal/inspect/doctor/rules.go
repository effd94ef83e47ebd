package doctor

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/inspect/phrase"
)

const (
	slowSync = 100 * time.Millisecond // a write waits for it on a majority of the members
	clockOff = 3 * time.Second        // more than the error of an HTTP date and a round trip
	soon     = 14 * 24 * time.Hour
	nearFull = 0.05 // of a file system is free
)

// report adds the phrases trouble.KIND and remedy.KIND.
type report func(kind string, args ...any)

// measured returns the members whose vitals are known.
func (e *Exam) measured() []*Member {
	return slices.DeleteFunc(slices.Clone(e.Members), func(m *Member) bool { return m.Vitals == nil })
}

// reached tells whether another member has a connection to this one.
func (e *Exam) reached(m *Member) bool {
	return slices.ContainsFunc(e.measured(), func(o *Member) bool { return o != m && slices.Contains(o.Vitals.Connected, m.ID) })
}

func (e *Exam) quorum(add report) {
	voters, led := 0, false
	var missing []string
	for _, m := range e.Members {
		led = led || m.Status.GetLeader() != 0
		if m.IsLearner {
			continue
		}
		if voters++; m.Status == nil && !e.reached(m) {
			name := m.name()
			if m.Waits != "" {
				name += " (which is starting)"
			}
			missing = append(missing, name)
		}
	}
	if need := voters/2 + 1; voters-len(missing) < need {
		add("no_quorum", "need", need, "voters", voters, "members", e.list(missing))
	} else if !led {
		add("no_leader")
	}
}

// list joins names. What a member reports may be translated, and gets no English word in an argument.
func (e *Exam) list(names []string) string {
	if e.Inside {
		return strings.Join(names, ", ")
	}
	return strings.Join(names, " and ")
}

func (e *Exam) absent(add report) {
	for _, m := range e.Members {
		asked := m.ClientURLs
		if e.Inside {
			asked = m.PeerURLs
		}
		switch {
		case slices.ContainsFunc(e.measured(), func(o *Member) bool { return slices.Contains(o.Vitals.Diverged, m.ID) }):
			add("diverged", "member", m.name())
		case m.Status != nil || e.reached(m):
		case m.Waits != "":
			add("starting", "member", m.name(), "waits", m.Waits)
		case m.Name == "":
			add("never_started", "member", m.name(), "urls", strings.Join(m.PeerURLs, ","))
		default:
			add("down", "member", m.name(), "urls", strings.Join(asked, ","), "error", m.Error)
		}
	}
}

func (e *Exam) urls(add report) {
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
		for _, text := range TwoClusters(m.Status) {
			add("two_clusters", "member", m.name(), "detail", text)
		}
		switch silent := m.Status == nil && e.reached(m) && !m.Older; {
		case silent && e.Inside:
			add("silent", "member", m.name(), "error", m.Error)
		case silent:
			other := "nobody"
			if i := slices.IndexFunc(e.Members, func(o *Member) bool { return o.ID == m.Elsewhere }); i >= 0 {
				other = e.Members[i].name()
			}
			add("client_url", "member", m.name(), "urls", strings.Join(m.ClientURLs, ","), "other", other)
		case m.Status != nil && !e.reached(m) && slices.ContainsFunc(e.measured(), func(o *Member) bool { return o != m }):
			add("peer_url", "member", m.name(), "urls", strings.Join(m.PeerURLs, ","), "id", membership.FormatID(m.ID))
		}
	}
}

func (e *Exam) corrupt(add report) {
	if e.alarmed(pb.AlarmType_CORRUPT) {
		add("corrupt")
	}
}

func (e *Exam) suspects(add report) {
	suspects := 0
	for _, m := range e.measured() {
		suspects = max(suspects, m.Vitals.Suspects)
	}
	if suspects > 0 {
		add("suspects", "count", suspects)
	}
}

func (e *Exam) disks(add report) {
	for _, m := range e.measured() {
		v := m.Vitals
		if v.Sync >= slowSync {
			add("slow_disk", "member", m.name(), "duration", v.Sync.Round(time.Millisecond))
		}
		if float64(v.DiskFree) < nearFull*float64(v.DiskSize) {
			add("full_disk", "member", m.name(), "free", phrase.Bytes(v.DiskFree), "size", phrase.Bytes(v.DiskSize))
		}
	}
}

func (e *Exam) clocks(add report) {
	members := e.measured()
	if len(members) < 2 {
		return
	}
	slices.SortFunc(members, func(a, b *Member) int { return cmp.Compare(a.Ahead, b.Ahead) })
	middle := members[len(members)/2].Ahead
	for _, m := range members {
		if off := m.Ahead - middle; off >= clockOff {
			add("clock_ahead", "member", m.name(), "duration", off)
		} else if -off >= clockOff {
			add("clock_behind", "member", m.name(), "duration", -off)
		}
	}
	if middle.Abs() >= clockOff && !e.Inside {
		add("own_clock", "duration", middle.Abs())
	}
}

func (e *Exam) expiring(add report) {
	for _, m := range e.Members {
		for _, c := range m.Certificates {
			if left := c.NotAfter.Sub(e.Now); left <= 0 {
				add("certificate_expired", "member", m.name(), "url", c.URL, "time", c.NotAfter)
			} else if left <= min(soon, c.NotAfter.Sub(c.NotBefore)/5) {
				add("certificate_expires", "member", m.name(), "url", c.URL, "time", c.NotAfter, "hours", int(math.Ceil(left.Hours())))
			}
		}
	}
}

func (e *Exam) versions(add report) {
	type release struct {
		level   int
		version string
	}
	running, oldest := map[release][]string{}, release{level: math.MaxInt}
	for _, m := range e.Members {
		var r release
		if m.Status != nil && m.Vitals != nil {
			r = release{max(1, m.Vitals.Level), m.Status.GetVersion()}
		} else if !m.Older {
			continue
		}
		running[r] = append(running[r], m.name())
		if r.level < oldest.level || r.level == oldest.level && r.version < oldest.version {
			oldest = r
		}
	}
	if len(running) > 1 {
		add("versions", "members", e.list(running[oldest]))
	}
}
