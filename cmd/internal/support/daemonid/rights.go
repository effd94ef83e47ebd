package daemonid

import (
	"context"
	"errors"
	"reflect"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/sdk"
)

// An agent's rights change with its host group, which raises the auth revision. The members enforce
// them. The agent follows them only to act on a change at once, and to explain refusals.

// Rights returns the rights that the cluster reported last.
func (id *Identity) Rights() enroll.Rights {
	if r := id.rights.Load(); r != nil {
		return *r
	}
	return id.Profile.Rights()
}

// rightsAreDue reports whether an agent's rights may have changed since they were read.
func (id *Identity) rightsAreDue(tracker *pulse.Tracker) bool {
	s, _ := tracker.Current()
	return id.Kind() == enroll.Agent && (id.rightsAt == nil || *id.rightsAt != s.AuthRevision)
}

// followRights reads the rights if they are due. After an outage, the next round tries again.
func (id *Identity) followRights(ctx context.Context, client *sdk.Client, tracker *pulse.Tracker) {
	s, _ := tracker.Current()
	if !id.rightsAreDue(tracker) {
		return
	}
	ctx = clientinfo.Background(ctx, checkTimeout)
	old := id.Rights()
	r, err := enrolladmin.Call(ctx, client.Conn(), enrolladmin.IdentityRights, enroll.Empty{})
	switch {
	case err == nil:
		id.rights.Store(&r)
		if err := id.SaveRights(ctx, r); err != nil {
			id.log.Warn("cannot save the host's rights; a restart during an outage uses the previous ones", "error", err)
		}
	case ctx.Err() != nil || sdk.IsTransient(err) || errors.Is(err, sdk.ErrUnauthenticated):
		return
	default: // the member has refused
		id.rights.Store(nil)
	}
	id.rightsAt = &s.AuthRevision
	if r = id.Rights(); !reflect.DeepEqual(r, old) {
		id.log.Info("the host's rights have changed", "group", r.Group, "services", r.Services, "roles", r.Roles, "local-roles", r.LocalRoles)
		if id.OnRights != nil {
			id.OnRights()
		}
	}
}
