package ctl

import (
	"context"
	"encoding/base64"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/sdk"
)

// loginWait is how long the doctor command waits for a login before it continues without one.
const loginWait = 2 * time.Second

// openForDiagnosis returns a client that can call MemberList and Status, and the local member list
// of some member. It works without a quorum.
//
// A login needs a quorum. If the login does not finish, the returned client is a second one, which
// sends the password with each call. Members accept that for these two methods only. The caller
// must close the client if it is not v.client.
func (v *invocation) openForDiagnosis(ctx context.Context) (*sdk.Client, *pb.MemberListResponse, error) {
	listMembers := func(ctx context.Context, c *sdk.Client) (*pb.MemberListResponse, error) {
		return call(ctx, v, pb.NewClusterClient(c.Conn()).MemberList, &pb.MemberListRequest{})
	}
	client, err := v.open(ctx)
	if err != nil {
		return nil, nil, err
	}
	if v.user != "" {
		brief, cancel := context.WithTimeout(ctx, loginWait)
		defer cancel()
		list, err := listMembers(brief, client)
		if err == nil || errors.Is(err, sdk.ErrUnauthenticated) {
			return client, list, err
		}
		cfg := v.cfg
		cfg.Username, cfg.Password, cfg.PasswordFrom = "", "", nil
		cfg.Tokens = basicToken("Basic " + base64.StdEncoding.EncodeToString([]byte(v.user+":"+v.password)))
		direct, err := sdk.Open(ctx, cfg)
		if err != nil {
			return nil, nil, err
		}
		if list, err = listMembers(ctx, direct); err == nil {
			return direct, list, nil
		}
		_ = direct.Close() // the error of the call matters more
		if !isInvalidToken(err) {
			return nil, nil, err
		}
	}
	list, err := listMembers(ctx, client)
	return client, list, err
}

// isInvalidToken reports whether a member rejected the call's token. etcd and earlier releases do
// so for a basicToken.
func isInvalidToken(err error) bool {
	if e, ok := errors.AsType[*sdk.Error](err); ok && e.Status != nil {
		err = e.Status.Err()
	}
	return status.Convert(err).Message() == rpctypes.ErrorDesc(rpctypes.ErrGRPCInvalidAuthToken)
}

// A basicToken is an sdk.TokenSource that sends HTTP basic credentials in place of a token.
type basicToken string

func (t basicToken) Token(context.Context) (string, error) { return string(t), nil }

func (basicToken) Refused(context.Context, string) bool { return false }
