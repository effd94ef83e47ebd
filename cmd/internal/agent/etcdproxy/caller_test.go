package etcdproxy

import (
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func TestThrottledHTTPLoginReturnsTooManyRequests(t *testing.T) {
	for login, want := range map[error]error{
		rpctypes.ErrGRPCRequestTooManyRequests: rpctypes.ErrGRPCRequestTooManyRequests,
		rpctypes.ErrGRPCAuthFailed:             rpctypes.ErrGRPCInvalidAuthToken,
	} {
		if got := (caller{token: tokenFromLogin(nil, login)}).translateError(rpctypes.ErrGRPCInvalidAuthToken); !errors.Is(got, want) {
			t.Errorf("after %v: got %v; want %v", login, got, want)
		}
	}
}
