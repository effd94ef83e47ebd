package ctl

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/identity/signin"
	"github.com/musterhq/muster/sdk"
)

func TestAdviceFollowsTheStatusAndNotTheText(t *testing.T) {
	const text = "etcdserver: re-configuration failed due to not enough started members"
	// Muster sends this error as FailedPrecondition, and etcd sends it as Unknown.
	for _, code := range []codes.Code{codes.FailedPrecondition, codes.Unknown} {
		err := wrapFailure(exitError, "removing: %s", &sdk.Error{Status: status.New(code, text)})
		if got := advice(err, &globals{}); !strings.Contains(got, "too few running members") {
			t.Errorf("code %v: got %q", code, got)
		}
	}
	if got := advice(fmt.Errorf("open %s: no such file", "member not found"), &globals{}); got != "" {
		t.Errorf("got %q for a file name", got)
	}
}

func TestADeferredLoginDoesNotBlameThePassword(t *testing.T) {
	for cause, blames := range map[error]bool{signin.ErrBusy: false, signin.ErrDelayed: true} {
		err := errors.Join(&sdk.Error{Status: status.Convert(cause)}, sdk.ErrTooManyRequests)
		if got := advice(err, &globals{}); got == "" || strings.Contains(got, "password") != blames {
			t.Errorf("advice for %q: %q", cause, got)
		}
	}
}

func TestMustersOwnErrorsAreReportedWithoutTheStatusCode(t *testing.T) {
	for code, text := range map[codes.Code]string{
		codes.Unauthenticated:    "the client certificate is refused: client:anne was revoked",
		codes.FailedPrecondition: "authentication stays enabled",
	} {
		if got := message(&sdk.Error{Status: status.New(code, "muster: "+text)}); got != text {
			t.Errorf("got %q, want %q", got, text)
		}
	}
}
