package ctl

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

type unresponsiveKV struct{ pb.KVClient }

func (unresponsiveKV) Range(ctx context.Context, _ *pb.RangeRequest, _ ...grpc.CallOption) (*pb.RangeResponse, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestGetGivesUpItsSuggestionOnASlowCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var notes strings.Builder
		v, began := &invocation{g: &globals{commandTimeout: time.Minute}, err: &notes}, time.Now()
		v.suggestPrefix(t.Context(), unresponsiveKV{}, &pb.RangeRequest{Key: []byte("app")})
		if took := time.Since(began); took != time.Second || notes.Len() > 0 {
			t.Errorf("got %q after %v, want nothing after 1s", notes.String(), took)
		}
	})
}
