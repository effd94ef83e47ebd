package differential

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/spec"
)

// A model checks core/spec against etcd's responses. The simulator and the state machine tests rely
// on core/spec, so an error in it could hide the same error in Muster.
type model struct {
	state *spec.State
	diff  string // the first difference between the model and the server
}

func newModel() *model { return &model{state: spec.New()} }

// check applies a request to the specification and compares the result with the server's response.
func (m *model) check(s *server, step Step, request, response proto.Message, refusal string) {
	switch r := request.(type) {
	case *pb.PutRequest, *pb.RangeRequest, *pb.DeleteRangeRequest, *pb.TxnRequest, *pb.CompactionRequest, *pb.LeaseRevokeRequest:
	case *pb.LeaseGrantRequest:
		request = proto.Clone(r)
		if got, ok := response.(*pb.LeaseGrantResponse); ok && r.ID == 0 {
			// Use the ID that the server chose. If the server rejected the grant, use any free ID.
			request.(*pb.LeaseGrantRequest).ID = cmp.Or(got.ID, -1)
		}
	default:
		return
	}
	if refusal == "InvalidArgument: etcdserver: request is too large" || strings.HasPrefix(refusal, "ResourceExhausted: grpc: ") {
		return // the specification has no size limits
	}
	for _, unknown := range []string{"permission denied", "user name is empty", "invalid auth token"} {
		if strings.HasSuffix(refusal, unknown) {
			return // the specification has no users
		}
	}
	want, err := m.state.Apply(request)
	text := ""
	if err != nil {
		if e, ok := errors.AsType[rpctypes.EtcdError](err); ok {
			text = fmt.Sprintf("%v: %s", e.Code(), e.Error())
		} else {
			text = err.Error()
		}
	} else {
		if h := headerOf(want); h != nil {
			h.ClusterId, h.MemberId, h.RaftTerm = 1, 1, 1
		}
		text = s.render(proto.Clone(want))
	}
	got := refusal
	if got == "" {
		got = s.render(proto.Clone(response))
	}
	if got == text || m.diff != "" {
		return
	}
	for _, d := range differences() {
		if d.excuses(step, got, text) {
			return
		}
	}
	m.diff = fmt.Sprintf("core/spec, %v\netcd %s\nspec %s\n", step, got, text)
}

// asSent returns the request decoded from its wire bytes, and whether decoding succeeded.
func asSent(request proto.Message, wire any) (_ proto.Message, ok bool) {
	raw, mangled := wire.(rawRequest)
	if !mangled {
		return request, true
	}
	m := request.ProtoReflect().New().Interface()
	return m, proto.Unmarshal(raw, m) == nil
}
