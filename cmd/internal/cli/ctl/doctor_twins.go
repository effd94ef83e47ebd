package ctl

import (
	"context"

	"github.com/musterhq/muster/internal/diagnosis/doctor"
)

// findTwins returns the endpoints at which a second process answers as one of the members, as a copy
// of a single member's data directory does. urls holds where each member has answered, and detours
// what was found at the command's other endpoints.
func (x examiner) findTwins(
	ctx context.Context, e *doctor.Exam, urls []string, detours []doctor.Member,
) (twins []doctor.Stray) {
	for n, m := range e.Members {
		for _, d := range detours {
			if d.Vitals == nil || d.Status.GetHeader().GetMemberId() != m.ID || urls[n] == "" || urls[n] == d.Via {
				continue
			}
			if x.areTwins(ctx, withScheme(urls[n], x.secure), withScheme(d.Via, x.secure)) {
				x.notef("Warning: two processes answer as the member %s, at %s and at %s. "+
					"One of them runs on a copy of the other's data directory.\n", m.GetName(), urls[n], d.Via)
				twins = append(twins, doctor.Stray{Endpoint: d.Via, Related: true})
			}
		}
	}
	return twins
}

// areTwins reports whether the URLs a and b certainly lead to two processes with one member ID.
func (x examiner) areTwins(ctx context.Context, a, b string) bool {
	first, second := x.processAt(ctx, a), x.processAt(ctx, b)
	if first.member == "" || first.member != second.member || first.started == 0 || second.started == 0 {
		return false
	}
	// The last request rules out a restart between the first two.
	return first.started != second.started && x.processAt(ctx, a) == first
}

// A memberProcess identifies one run of a member. Its fields are zero if they are unknown.
type memberProcess struct {
	member  string
	started float64
}

// processAt reads both fields from one response, because a load balancer may lead to any member.
func (x examiner) processAt(ctx context.Context, url string) memberProcess {
	m, _, _ := x.scrapeMetrics(ctx, x.web, url)
	return memberProcess{m.label("etcd_server_id", "server_id"), m.value("process_start_time_seconds")}
}
