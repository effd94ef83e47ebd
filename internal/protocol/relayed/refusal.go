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
func Admission(err error) string { return detailOf(err, rpctypes.ErrUserEmpty) }

// Denial returns etcd's "permission denied" with a remedy. The remedy is a detail of the status,
// because etcd's clients recognize the error by its message.
func Denial(remedy string) error {
	// WithDetails fails only if the remedy is not valid UTF-8.
	s, err := status.Convert(rpctypes.ErrGRPCPermissionDenied).WithDetails(wrapperspb.String(remedy))
	if err != nil {
		return rpctypes.ErrGRPCPermissionDenied
	}
	return s.Err()
}

// Remedy returns the remedy in an error from [Denial], and "" for any other error.
func Remedy(err error) string { return detailOf(err, rpctypes.ErrPermissionDenied) }

// detailOf returns the text that is attached to the status of err, if that has the message of kind.
func detailOf(err, kind error) string {
	var failure interface{ GRPCStatus() *status.Status }
	if !errors.As(err, &failure) || failure.GRPCStatus().Message() != kind.Error() {
		return ""
	}
	for _, detail := range failure.GRPCStatus().Details() {
		if text, ok := detail.(*wrapperspb.StringValue); ok {
			return text.GetValue()
		}
	}
	return ""
}
