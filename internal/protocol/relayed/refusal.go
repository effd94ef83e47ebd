package relayed

import (
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// Unadmitted returns an agent's error for a local program without credentials on a host without
// local roles. The admission says how to grant one. It travels as a detail of etcd's error, because
// etcd's clients compare the message to decide whether to log in.
func Unadmitted(admission string) error {
	s, err := status.Convert(rpctypes.ErrGRPCUserEmpty).WithDetails(wrapperspb.String(admission))
	if err != nil || admission == "" {
		return rpctypes.ErrGRPCUserEmpty
	}
	return s.Err()
}

// Admission returns the text that was passed to [Unadmitted], or "" if err has another cause.
func Admission(err error) string {
	var failure interface{ GRPCStatus() *status.Status }
	if !errors.As(err, &failure) || failure.GRPCStatus().Message() != rpctypes.ErrUserEmpty.Error() {
		return ""
	}
	for _, detail := range failure.GRPCStatus().Details() {
		if text, ok := detail.(*wrapperspb.StringValue); ok {
			return text.GetValue()
		}
	}
	return ""
}
