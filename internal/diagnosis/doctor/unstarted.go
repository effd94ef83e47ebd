package doctor

import (
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/termescape"
)

// isUnstarted reports whether m was added, and shows no sign of having run since.
func (e *Exam) isUnstarted(m *Member) bool {
	return m.Name == "" && m.Status == nil && !e.isConnected(m)
}

// unstartedRemedy returns the name of the remedy for a member that has never been started. Removing
// it needs a quorum. Recovery is advised only if all other voters answer, because one that does not
// may only be cut off, and may have newer data.
func (e *Exam) unstartedRemedy() string {
	hasQuorum := true
	e.checkQuorum(func(kind string, _ ...any) { hasQuorum = kind != "no_quorum" })
	isSilent := func(m *Member) bool { return !m.IsLearner && m.Status == nil && !e.isUnstarted(m) }
	enrolls := slices.ContainsFunc(e.Members, func(m *Member) bool {
		return slices.ContainsFunc(m.Certificates, func(c Certificate) bool { return c.Managed })
	})

	switch {
	case hasQuorum && enrolls:
		return "never_started_enroll"
	case hasQuorum:
		return "never_started"
	case slices.ContainsFunc(e.Members, isSilent):
		return "never_started_others"
	case enrolls: // enrolling needs a quorum too
		return "never_started_recover"
	}
	return "never_started_start"
}

// joinFlags returns the flags with which the added member m joins, under a placeholder for its name.
func (e *Exam) joinFlags(m *Member) string {
	var cluster []string
	for _, o := range e.Members {
		name := o.name()
		if o == m {
			name = "NAME"
		}
		for _, u := range o.PeerURLs {
			cluster = append(cluster, name+"="+u)
		}
	}

	urls := termescape.ShellWord(strings.Join(m.PeerURLs, ","))
	return "--initial-cluster-state existing --initial-cluster " + termescape.ShellWord(strings.Join(cluster, ",")) +
		" --initial-advertise-peer-urls " + urls + " --listen-peer-urls " + urls
}
