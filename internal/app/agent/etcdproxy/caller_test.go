package etcdproxy

import (
	"errors"
	"fmt"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func TestTokensOfOneUserDoNotEvictOtherUsers(t *testing.T) {
	l := newLogins()
	l.add("ann's", "ann", "pw")
	for i := range maxLogins {
		l.add(fmt.Sprint(i), "bob", "pw")
	}
	if l.lookup(caller{token: "ann's"}) == nil || l.lookup(caller{token: "0"}) != nil {
		t.Error("bob's oldest token was not the one forgotten")
	}
}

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
