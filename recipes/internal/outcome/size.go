package outcome

import (
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/sdk"
)

// TooLarge reports whether a member refused a request for its size or its number of operations.
func TooLarge(err error) bool {
	return errors.Is(err, rpctypes.ErrGRPCTooManyOps) || errors.Is(err, rpctypes.ErrGRPCRequestTooLarge) ||
		status.Code(err) == codes.ResourceExhausted && !errors.Is(err, sdk.ErrNoSpace) && !sdk.IsTransient(err)
}
