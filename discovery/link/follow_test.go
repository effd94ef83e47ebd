package link

import (
	"fmt"
	"io"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/musterhq/muster/sdk"
)

// scriptedWatch returns its responses, and then io.EOF.
type scriptedWatch struct {
	pb.Watch_WatchClient
	responses []*pb.WatchResponse
}

func (w *scriptedWatch) Recv() (*pb.WatchResponse, error) {
	if len(w.responses) == 0 {
		return nil, io.EOF
	}
	r := w.responses[0]
	w.responses = w.responses[1:]
	return r, nil
}

func TestReceivePassesOnWholeRevisionsOnly(t *testing.T) {
	events := func(fragment bool, revs ...int64) *pb.WatchResponse {
		r := &pb.WatchResponse{Fragment: fragment}
		for _, rev := range revs {
			r.Events = append(r.Events, &mvccpb.Event{Kv: &mvccpb.KeyValue{ModRevision: rev}})
		}
		return r
	}
	progress := &pb.WatchResponse{Header: &pb.ResponseHeader{ClusterId: 1, Revision: 9}}
	for _, c := range []struct {
		responses []*pb.WatchResponse
		want      string // "revision:event count" for each revision delivered
		err       any
	}{
		{[]*pb.WatchResponse{events(true, 2, 3), progress, events(false, 3, 4), progress}, "[2:1 3:2 4:1 9:0]", io.EOF},
		{[]*pb.WatchResponse{events(true, 2, 3)}, "[2:1]", io.EOF},
		{[]*pb.WatchResponse{{Created: true, Header: progress.Header}}, "[]", io.EOF},
		{[]*pb.WatchResponse{{Header: &pb.ResponseHeader{ClusterId: 2}}}, "[]", errSwapped},
		{[]*pb.WatchResponse{{Canceled: true, CompactRevision: 5}}, "[]", sdk.ErrCompacted},
		{[]*pb.WatchResponse{{Canceled: true, CancelReason: "revoked"}}, "[]", "the source ended the watch: revoked"},
	} {
		out := make(chan revision, 10)
		equal(t, receive(t.Context(), &scriptedWatch{responses: c.responses}, 1, out), c.err)
		close(out)
		var got []string
		for r := range out {
			got = append(got, fmt.Sprintf("%d:%d", r.number, len(r.events)))
		}
		equal(t, got, c.want)
	}
}

func TestAnInstanceIsNeverVisibleWithoutItsHealth(t *testing.T) {
	c := &replicator{layout: Config{DC: "eu"}.layout()}
	want := []string{c.localKey(web(1).OverrideKey()), c.localKey(web(1).InstanceKey()), c.localKey(web(0).InstanceKey()), c.localKey(web(0).HealthKey())}
	equal(t, c.ordered(batch{want[0]: {}, want[1]: {}, want[2]: {deleted: true}, want[3]: {deleted: true}}), want)
}
