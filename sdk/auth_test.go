package sdk_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

func TestWrongPasswordAlwaysFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, member := t.Context(), membertest.Open(t)
		auth := pb.NewAuthClient(member.Client(t).Conn())
		_, err1 := auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "right"})
		_, err2 := auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "cert", Options: &authpb.UserAddOptions{NoPassword: true}})
		_, err3 := auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
		_, err4 := auth.AuthEnable(ctx, &pb.AuthEnableRequest{})
		if err := errors.Join(err1, err2, err3, err4); err != nil {
			t.Fatal(err)
		}
		var network membertest.Network
		network.Set("member:1", member)
		for _, user := range []string{"root", "cert", "unknown"} {
			client, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{"member:1"}, Dial: network.Dial, Username: user, Password: "wrong", Timeout: time.Second})
			if err != nil {
				t.Fatal(err)
			}
			for n := range 30 {
				if _, err := client.Get(ctx, "k"); !errors.Is(err, sdk.ErrUnauthenticated) || errors.Is(err, sdk.ErrUnavailable) {
					t.Errorf("%s, attempt %d: %v", user, n, err)
				}
				<-time.After(3 * time.Second)
			}
			client.Close()
		}
	})
}
