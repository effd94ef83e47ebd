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
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

func TestAPartialListOfQuotasIsRefused(t *testing.T) {
	slot.Parallel(t)
	ctx, m := t.Context(), membertest.Open(t)
	root := Cluster{Client: m.EnableAuth(t, "review", "ann"), Timeout: time.Minute}
	grant := &pb.AuthRoleGrantPermissionRequest{Name: "review", Perm: auth.AuditPermission()}
	must.Have(root.auth().RoleGrantPermission(ctx, grant))(t)
	quota := &musterpb.PrefixQuota{Prefix: []byte("shop/"), LimitBytes: 1000, LimitKeys: 10}
	must.Have(root.quota().QuotaSet(ctx, quota))(t)

	auditor := Cluster{Client: m.Login(t, "review"), Timeout: time.Minute}
	var s state
	if err := auditor.readQuotas(ctx, &s); err != nil || s.quotas["shop/"].Keys != 10 {
		t.Errorf("an auditor reads %v, %v; want the quota of shop/", s.quotas, err)
	}
	other := Cluster{Client: m.Login(t, "ann"), Timeout: time.Minute}
	if err := other.readQuotas(ctx, &s); !errors.Is(err, sdk.ErrPermissionDenied) {
		t.Errorf("another user gets %v, want a refusal", err)
	}
}
