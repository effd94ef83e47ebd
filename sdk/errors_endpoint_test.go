package sdk

import (
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestErrorOmitsPlaceholderEndpoint(t *testing.T) {
	for endpoint, want := range map[string]string{
		"http://in-process:0":   "Range: no leader",
		"http://127.0.0.1:2380": "Range on http://127.0.0.1:2380: no leader",
	} {
		err := &Error{Method: "/etcdserverpb.KV/Range", Endpoint: endpoint, Status: status.New(codes.Unavailable, "no leader")}
		if got := err.Error(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
