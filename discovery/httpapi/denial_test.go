package httpapi

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/sdk"
)

func TestADenialKeepsTheMembersReason(t *testing.T) {
	for reason, want := range map[string]string{
		"":                                "permission denied: grant it with",
		": node h1 may register only web": "permission denied: node h1 may register only web",
	} {
		err := fmt.Errorf("registering: %w", errors.Join(sdk.ErrPermissionDenied, status.Error(codes.PermissionDenied, "etcdserver: permission denied"+reason)))
		for _, got := range []string{clientMessage(err), clientMessage(explainDenial(err, "/muster/hosts/"))} {
			if !strings.HasPrefix(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		}
	}
}
