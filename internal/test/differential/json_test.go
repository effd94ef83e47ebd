package differential

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// routes maps gRPC methods to their JSON gateway routes. It lists only the methods that the random
// test programs call; gatewayFile covers the other routes.
var routes = map[string]string{
	kvService + "Range":              "/v3/kv/range",
	kvService + "Put":                "/v3/kv/put",
	kvService + "DeleteRange":        "/v3/kv/deleterange",
	kvService + "Txn":                "/v3/kv/txn",
	compactMethod:                    "/v3/kv/compaction",
	grantMethod:                      "/v3/lease/grant",
	leaseService + "LeaseRevoke":     "/v3/lease/revoke",
	leaseService + "LeaseTimeToLive": "/v3/lease/timetolive",
	leaseService + "LeaseLeases":     "/v3/lease/leases",
	hashMethod:                       "/v3/maintenance/hashkv",
}

// callJSON sends a request through the gateway and converts the result to its gRPC equivalent, so
// that the two can be compared.
func (s *server) callJSON(ctx context.Context, full string, request, response proto.Message) error {
	body, err := protojson.Marshal(request)
	if err != nil {
		return err
	}
	q, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+s.member().Client+routes[full], bytes.NewReader(body))
	if err != nil {
		return err
	}
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	answer, err := io.ReadAll(r.Body)
	if err != nil {
		return err
	}
	if r.StatusCode == http.StatusOK {
		return protojson.Unmarshal(answer, response)
	}
	var refusal struct {
		Code    codes.Code
		Message string
	}
	if err := json.Unmarshal(answer, &refusal); err != nil {
		return fmt.Errorf("%s: %w: %s", r.Status, err, answer)
	}
	if r.StatusCode != runtime.HTTPStatusFromCode(refusal.Code) {
		refusal.Message += " and " + r.Status
	}
	return status.Error(refusal.Code, refusal.Message)
}
