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

// loginWait is how long a diagnostic command waits for a login before it continues without one.
const loginWait = 2 * time.Second

// callForDiagnosis calls request, which may use the methods MemberList and Status, and also returns
// the client that it last passed. It works without a quorum.
//
// A login needs a quorum. If the login does not finish, the request is repeated with v.direct.
func callForDiagnosis[Resp any](
	ctx context.Context, v *invocation, request func(context.Context, *sdk.Client) (Resp, error),
) (_ *sdk.Client, resp Resp, _ error) {
	client, err := v.open(ctx)
	if err != nil {
		return nil, resp, err
	}
	if v.cfg.Username != "" && v.direct == nil {
		brief, cancel := context.WithTimeout(ctx, loginWait)
		defer cancel()
		resp, err = request(brief, client)
		if err == nil || errors.Is(err, sdk.ErrUnauthenticated) || errors.Is(err, sdk.ErrPermissionDenied) {
			return client, resp, err
		}
		if v.direct, err = v.openDirect(ctx); err != nil {
			return nil, resp, err
		}
	}
	if v.direct != nil {
		if resp, err = request(ctx, v.direct); !isInvalidToken(err) {
			return v.direct, resp, err
		}
	}
	resp, err = request(ctx, client)
	return client, resp, err
}

// openDirect opens a client that sends the user's password with each call instead of logging in.
func (v *invocation) openDirect(ctx context.Context) (*sdk.Client, error) {
	cfg := v.cfg
	cfg.Username, cfg.Password, cfg.PasswordFrom = "", "", nil
	cfg.Tokens = basicToken("Basic " + base64.StdEncoding.EncodeToString([]byte(v.cfg.Username+":"+v.cfg.Password)))
	return sdk.Open(ctx, cfg)
}

// localStatus is like status, but also works for a member that is cut off. Such a member has not
// learned of the user's login, but can check the password.
func (v *invocation) localStatus(ctx context.Context, client *sdk.Client, endpoint string) (*pb.StatusResponse, error) {
	st, err := v.status(ctx, client, endpoint)
	if !isInvalidToken(err) || v.cfg.Username == "" || client == v.direct {
		return st, err
	}
	direct, err := v.openDirect(ctx)
	if err != nil {
		return nil, err
	}
	defer direct.Close()
	return v.status(ctx, direct, endpoint)
}

// localMembers returns the local member list of some member, and a client that can call Status. It
// works without a quorum.
func (v *invocation) localMembers(ctx context.Context) (*sdk.Client, *pb.MemberListResponse, error) {
	return callForDiagnosis(ctx, v, func(ctx context.Context, c *sdk.Client) (*pb.MemberListResponse, error) {
		return call(ctx, v, pb.NewClusterClient(c.Conn()).MemberList, &pb.MemberListRequest{})
	})
}

// isInvalidToken reports whether a member rejected the call's token. etcd does so for a basicToken.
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
