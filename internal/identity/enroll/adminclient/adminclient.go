// Package adminclient calls the gRPC service that manages enrollment.
package adminclient

import (
	"context"
	"encoding/json"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// Call calls a method of [enroll.Service]. It returns the connection's errors unchanged.
func Call[Req, Resp any](ctx context.Context, conn grpc.ClientConnInterface, m enroll.Method[Req, Resp], req Req) (Resp, error) {
	var resp Resp
	body, err := json.Marshal(req)
	if err != nil {
		return resp, fmt.Errorf("encode the request of %s: %w", m, err)
	}
	var reply wrapperspb.BytesValue
	if err := conn.Invoke(ctx, m.FullName(), wrapperspb.Bytes(body), &reply); err != nil {
		return resp, err
	}
	if err := json.Unmarshal(reply.GetValue(), &resp); err != nil {
		return resp, fmt.Errorf("cannot decode the member's response to %s: %w; use the same release as the members", m, err)
	}
	return resp, nil
}
