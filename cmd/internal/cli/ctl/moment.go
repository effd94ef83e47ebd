package ctl

import (
	"context"
	"errors"
	"net/url"
	"strconv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/sdk"
)

// archiveHint is the remedy for a moment that the cluster no longer has.
const archiveHint = "a backup archive may reach further back: give it to 'muster ctl undo' with --from, or use 'muster backup restore --at'"

// parseMoment parses the value of a flag that takes a time or a revision.
func parseMoment(flag, text string) (moment.Moment, error) {
	m, err := moment.Parse(text, time.Now())
	if err != nil {
		return m, badArgs("%s: %v", flag, err)
	}
	return m, nil
}

// timeParameter encodes the time of m for an inspect route. It leaves an age for the member to
// resolve, because this machine's clock may be wrong.
func timeParameter(m moment.Moment) string {
	if m.Age != 0 {
		return m.Age.String()
	}
	return m.Time.UTC().Format(time.RFC3339Nano)
}

// revisionAt returns the store's revision at m, or 0 for the present. If the revision is
// approximate or ambiguous, it prints a note. It fails for a time whose revision is unknown or
// compacted, but does not check a plain revision; see explainRevision.
func (v *invocation) revisionAt(ctx context.Context, m moment.Moment) (int64, error) {
	if m.IsZero() || m.Revision != 0 {
		return m.Revision, nil
	}
	found, err := v.askMoment(ctx, url.Values{"at": {timeParameter(m)}})
	if err != nil {
		return 0, err
	}
	if !found.AsOf.IsZero() {
		v.notef("Note: exact times are no longer kept that far back. Using revision %d, the state at %s, which is %s earlier.\n",
			found.Rev, moment.Format(found.AsOf), found.Time.Sub(found.AsOf).Round(time.Millisecond))
	}
	if found.Repeated {
		v.notef("Warning: the cluster's clock was set back, and showed %s more than once. Using revision %d, from the first time.\n",
			moment.Format(found.Time), found.Rev)
	}
	return found.Rev, nil
}

// explainRevision is given the error of a read at some revisions. If one of them is compacted or
// does not exist yet, it returns an error that says which revisions do exist. Otherwise, or if the
// server lacks the route, it returns err.
func (v *invocation) explainRevision(ctx context.Context, err error, revisions ...int64) error {
	if !errors.Is(err, sdk.ErrCompacted) && !errors.Is(err, sdk.ErrFutureRevision) {
		return err
	}
	for _, rev := range revisions {
		if rev == 0 {
			continue
		}
		_, better := v.askMoment(ctx, url.Values{"rev": {strconv.FormatInt(rev, 10)}})
		if _, refused := errors.AsType[*inspect.ErrorBody](better); refused {
			return better
		}
	}
	return err
}

// askMoment calls the moment route. Only a member of the cluster and history that the gRPC client
// is bound to answers, because a revision means nothing in another.
func (v *invocation) askMoment(ctx context.Context, query url.Values) (found inspect.Moment, _ error) {
	// This call binds the client to a cluster, and needs no quorum and no permission. It also reads
	// the password, which is then reused instead of being asked for twice.
	list, err := invoke(ctx, v, pb.NewClusterClient, pb.ClusterClient.MemberList, &pb.MemberListRequest{})
	if err != nil {
		return found, err
	}
	if id := list.GetHeader().GetClusterId(); id != 0 {
		query.Set("cluster", strconv.FormatUint(id, 16))
	}
	if id := v.client.History(); id != "" {
		query.Set("history", id)
	}
	security, err := v.g.tlsConfig()
	if err != nil {
		return found, err
	}
	err = (&inspector{g: v.g, cfg: v.cfg, tls: security}).get(ctx, "moment", query, &found)
	if refusal, ok := errors.AsType[*inspect.ErrorBody](err); ok {
		switch refusal.Kind {
		case "refused.past_compacted", "refused.past_unknown", "refused.past_unanswered", "refused.past_unborn":
			err = &failure{code: exitError, text: err.Error(), hint: archiveHint, cause: err}
		}
	}
	return found, err
}
