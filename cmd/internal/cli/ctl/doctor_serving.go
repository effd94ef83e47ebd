package ctl

import (
	"context"
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/sdk"
)

// testReads makes a linearizable read through each voting member that has an entry in urls. It must
// follow generateLogWrites, because a member that cannot apply entries seems fine while idle.
func (x examiner) testReads(ctx context.Context, e *doctor.Exam, urls []string) {
	if !slices.ContainsFunc(e.Members, func(m *doctor.Member) bool { return m.Status.GetLeader() != 0 }) {
		return
	}
	inParallel(urls, func(i int, u string) {
		if m := e.Members[i]; u != "" && !m.IsLearner {
			m.Reads = x.testRead(ctx, u, m.Status)
		}
	})
}

// testRead reads through the member at endpoint, whose earlier status is before.
func (x examiner) testRead(ctx context.Context, endpoint string, before *pb.StatusResponse) node.ReadState {
	conn, err := x.client.ConnTo(endpoint)
	if err != nil {
		return ""
	}
	timeout := scrapeInterval
	if before.GetLeader() != 0 {
		timeout = max(timeout, x.g.commandTimeout)
	}
	reading, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	switch _, err := pb.NewKVClient(conn).Range(reading, &pb.RangeRequest{Key: []byte("health"), CountOnly: true}); {
	case err == nil, errors.Is(err, sdk.ErrPermissionDenied): // permissions are checked after the read barrier
		return node.Serving
	case !errors.Is(err, sdk.ErrUnavailable) && !errors.Is(err, context.DeadlineExceeded):
		return "" // the member has refused to try
	}

	switch after, err := x.localStatus(ctx, x.statuses, endpoint); {
	case err != nil, after.GetLeader() != before.GetLeader():
		return ""
	case after.GetRaftAppliedIndex() > before.GetRaftAppliedIndex():
		return node.CatchingUp
	}
	return node.NotServing
}

// A peerReport is what the route "overview" says about a member.
type peerReport struct {
	ID        string
	Reachable bool
	Applied   uint64
	Reads     node.ReadState
}

// askPeers has a member query all members. That covers those which this machine cannot reach: the
// members' connections alone do not reveal a frozen member, and a proxy may hide them.
func (x examiner) askPeers(ctx context.Context, e *doctor.Exam) {
	frozen := slices.ContainsFunc(e.Members, func(m *doctor.Member) bool { return m.Stalled })
	if !e.IsRemote() && (frozen || !e.EndpointHasLeader) {
		return // the answer would be slow, and there is a finding already
	}
	var overview struct {
		ClusterID string `json:"cluster_id"`
		Members   []peerReport
	}
	if x.inspectorFor(e).get(ctx, "overview", nil, &overview) != nil {
		return // etcd and early releases lack the route
	}
	if overview.ClusterID != membership.FormatID(x.cluster) {
		return
	}

	for _, m := range e.Members {
		for _, seen := range overview.Members {
			if seen.ID != membership.FormatID(m.ID) {
				continue
			}
			m.Reads = seen.mergeReads(m)
			if m.Status == nil && e.IsRemote() {
				m.AnswersPeers = &seen.Reachable
			}
		}
	}
}

// mergeReads combines the result of testRead with the member's own report. Only the member knows
// that it is receiving a snapshot, or that it answers from data which the leader lacks.
func (r peerReport) mergeReads(m *doctor.Member) node.ReadState {
	switch {
	case m.Reads == "", r.Reads == node.NotServing:
		return r.Reads
	case m.Reads == node.NotServing && (r.Reads == node.CatchingUp || r.Applied > m.Status.GetRaftAppliedIndex()):
		return node.CatchingUp
	}
	return m.Reads
}
