package consul

import (
	"cmp"
	"context"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/base/interval"
)

// readableKeys returns the keys that the caller's roles let it read. It returns nil if the caller's
// name is unknown. The result only narrows a listing; the members still check each read.
func (a *API) readableKeys(ctx context.Context) (*interval.Set, error) {
	name, _, err := a.sessionUser(ctx)
	if err != nil || name == "" {
		return nil, err
	}
	auth := pb.NewAuthClient(a.cfg.Client.Conn())
	user, err := auth.UserGet(ctx, &pb.AuthUserGetRequest{Name: name})
	if err != nil {
		return nil, err
	}
	var ranges []interval.Range
	for _, name := range user.GetRoles() {
		role, err := auth.RoleGet(ctx, &pb.AuthRoleGetRequest{Role: name})
		if err != nil {
			return nil, err
		}
		for _, p := range role.GetPerm() {
			if p.GetPermType() != authpb.Permission_WRITE {
				ranges = append(ranges, interval.Of(p.GetKey(), p.GetRangeEnd()))
			}
		}
	}
	return new(interval.Union(ranges...)), nil
}

// spans returns the keys that q reads.
func (q keyQuery) spans() (spans []keySpan) {
	for _, k := range q.ranges {
		for _, s := range k.spans() {
			if q.within == nil {
				spans = append(spans, s)
				continue
			}
			for _, part := range q.within.Within(interval.Of([]byte(s.key), []byte(s.end))) {
				end, _ := part.End()
				spans = append(spans, keySpan{part.Begin(), cmp.Or(end, noEnd)})
			}
		}
	}
	return spans
}
