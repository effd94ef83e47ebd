package settings

import (
	"errors"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// A member of 0.7.0 silently gives an auditor only some quotas, so its list counts only for root.
func TestAnAuditorNeedsAMemberThatListsAllQuotas(t *testing.T) {
	t.Parallel()
	ctx, m := t.Context(), membertest.Open(t)
	root := Cluster{Client: m.EnableAuth(t, "review"), Timeout: time.Minute}
	grant := &pb.AuthRoleGrantPermissionRequest{Name: "review", Perm: auth.AuditPermission()}
	must.Have(root.auth().RoleGrantPermission(ctx, grant))(t)
	quota := &musterpb.PrefixQuota{Prefix: []byte("shop/"), LimitBytes: 1000, LimitKeys: 10}
	must.Have(root.quota().QuotaSet(ctx, quota))(t)

	auditor := Cluster{Client: m.Login(t, "review"), Timeout: time.Minute}
	var s state
	if err := auditor.readQuotas(ctx, &s); err != nil || s.quotas["shop/"].Keys != 10 {
		t.Errorf("an auditor reads %v, %v; want the quota of shop/", s.quotas, err)
	}
	if err := auditor.checkRoot(ctx); !errors.Is(err, sdk.ErrPermissionDenied) {
		t.Errorf("checkRoot for an auditor: got %v, want a refusal", err)
	}
	if err := root.checkRoot(ctx); err != nil {
		t.Errorf("checkRoot for root: %v", err)
	}
}
