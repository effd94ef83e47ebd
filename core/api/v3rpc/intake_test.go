package v3rpc

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/musterhq/muster/core/machine"
)

// withIntake returns the context of a call whose connection reads at most the given number of
// requests at a time.
func withIntake(ctx context.Context, turns int64) context.Context {
	return peer.NewContext(ctx, &peer.Peer{Addr: origin{intake: semaphore.NewWeighted(turns)}})
}

func TestConcurrentReadsPerConnectionAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, other := withIntake(t.Context(), 2), withIntake(t.Context(), 2)
		rest := make(chan struct{})
		slow := func(any) error { <-rest; return nil }
		for range 2 {
			go func() { _ = receive(conn, slow, nil) }()
		}
		synctest.Wait()
		begun := time.Now()
		read := func(any) error { t.Error("a third one is read beside them"); return nil }
		if err := receive(conn, read, nil); !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) || time.Since(begun) != intakeTimeout {
			t.Errorf("%v after %v", err, time.Since(begun))
		}
		gone, cancel := context.WithCancel(conn)
		cancel()
		if err := receive(gone, read, nil); !errors.Is(err, context.Canceled) {
			t.Errorf("a call that was given up: %v", err)
		}
		quick := func(any) error { return nil }
		if err := receive(other, quick, nil); err != nil {
			t.Errorf("another connection: %v", err)
		}
		waited := make(chan error)
		go func() { waited <- receive(conn, quick, nil) }()
		synctest.Wait()
		close(rest)
		if err := <-waited; err != nil {
			t.Errorf("once the others have finished: %v", err)
		}
	})
}

// The size limit must apply to every method. Unknown fields are preserved, so a client can use them
// to make any request arbitrarily large.
func TestOversizedRequestsAreNotProposed(t *testing.T) {
	const limit = 4096
	settings := machine.DefaultSettings()
	settings.MaxRequestBytes = limit
	node := &recordingNode{fakeNode: newFakeNode(t, machine.Config{Settings: settings})}
	conn, s := serve(t, node.fakeNode, func(c *Config) { c.Node = node })
	rows := accessRows()
	asked := 0
	for service, info := range s.grpc.GetServiceInfo() {
		for _, m := range info.Methods {
			if m.IsClientStream || m.IsServerStream || !strings.HasPrefix(service, "etcdserverpb.") {
				continue
			}
			d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service + "." + m.Name))
			if err != nil {
				t.Fatal(err)
			}
			kind, err := protoregistry.GlobalTypes.FindMessageByName(d.(protoreflect.MethodDescriptor).Output().FullName())
			if err != nil {
				t.Fatal(err)
			}
			req := proto.Clone(rows[service[strings.LastIndex(service, ".")+1:]+"/"+m.Name].req)
			req.ProtoReflect().SetUnknown(protowire.AppendBytes(protowire.AppendTag(nil, 1000, protowire.BytesType), make([]byte, limit)))
			node.proposed = nil
			err = conn.Invoke(t.Context(), "/"+service+"/"+m.Name, req, kind.New().Interface())
			for _, body := range node.proposed {
				if len(body) > limit {
					t.Errorf("%s: %d bytes are proposed", m.Name, len(body))
				}
			}
			if errors.Is(err, rpctypes.ErrGRPCRequestTooLarge) {
				asked++
			}
		}
	}
	if asked < 17 {
		t.Errorf("%d calls were refused for their size", asked)
	}
	if members := node.View().Members; len(members) != 1 {
		t.Errorf("a member was added: %v", members)
	}
	if _, err := pb.NewLeaseClient(conn).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 60}); err != nil {
		t.Errorf("one of the usual length: %v", err)
	}
}
