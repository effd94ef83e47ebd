package v3rpc

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
)

// A renewal takes a round trip between members. A client with many leases on one stream would lose
// them if its renewals were sequential.
func TestSlowRenewalsRunConcurrentlyAndRespondInOrder(t *testing.T) {
	const leases = 200
	n := newFakeNode(t, machine.Config{})
	var done [leases + 2]chan struct{}
	for i := range done {
		done[i] = make(chan struct{})
	}
	close(done[leases+1])
	n.renewing = func(id int64) {
		if id == 0 { // a slow first renewal makes the server treat this stream's renewals as slow
			<-time.After(2 * slowRenewal)
			return
		}
		<-done[id+1] // the renewals finish in reverse order
		close(done[id])
	}
	conn, _ := serve(t, n, nil)
	ka, err := pb.NewLeaseClient(conn).LeaseKeepAlive(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for id := range int64(leases + 1) {
		if err := ka.Send(&pb.LeaseKeepAliveRequest{ID: id}); err != nil {
			t.Fatal(err)
		}
	}
	if err := ka.CloseSend(); err != nil {
		t.Fatal(err)
	}
	for id := range int64(leases + 1) {
		if r, err := ka.Recv(); err != nil || r.ID != id {
			t.Fatalf("renewal %d: %v, %v", id, r, err)
		}
	}
	if r, err := ka.Recv(); !errors.Is(err, io.EOF) {
		t.Errorf("after the last one: %v, %v", r, err)
	}
}

func TestSlowRenewalsAreBoundedAndErrorsKeepOrder(t *testing.T) {
	inBubble(t, "a second each", func(a *authFixture) {
		a.enable()
		a.node.renewing = func(int64) { <-time.After(time.Second) }
		ka, err := pb.NewLeaseClient(a.conn).LeaseKeepAlive(a.as("alice"))
		if err != nil {
			a.Fatal(err)
		}
		const renewals = 2*maxStreamRenewals + 2
		began := time.Now()
		for i := range int64(renewals) {
			a.expect("send", ka.Send(&pb.LeaseKeepAliveRequest{ID: 2 + min(i, 1)}), nil)
		}
		a.expect("send", ka.Send(&pb.LeaseKeepAliveRequest{ID: 1}), nil)
		for i := range time.Duration(renewals) {
			// The first renewal runs alone, and the rest run in batches.
			want := (1 + (i+maxStreamRenewals-1)/maxStreamRenewals) * time.Second
			if _, err := ka.Recv(); err != nil || time.Since(began) != want {
				a.Fatalf("renewal %d: %v after %v, want %v", i, err, time.Since(began), want)
			}
		}
		a.expect("root's lease", errorOf(ka.Recv()), rpctypes.ErrGRPCPermissionDenied)
	})
}

func TestARenewalCarriesTheRevisionFromBeforeIt(t *testing.T) {
	a := newAuthFixture(t)
	before := a.node.View().KV.Rev()
	a.node.renewing = func(int64) { a.write("k") }
	ka, err := pb.NewLeaseClient(a.conn).LeaseKeepAlive(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for i := range int64(2) {
		a.expect("send", ka.Send(&pb.LeaseKeepAliveRequest{ID: 1}), nil)
		if r, err := ka.Recv(); r.GetHeader().GetRevision() != before+i {
			t.Errorf("%v, %v; want revision %d", r, err, before+i)
		}
	}
}

// failingRenewals is a node with slow renewals, on which renewing lease 2 times out.
type failingRenewals struct {
	*fakeNode
	breakable atomic.Bool
}

func (n *failingRenewals) RenewLease(ctx context.Context, id int64) (int64, error) {
	n.breakable.Store(statusWriterOf(ctx) != nil)
	<-time.After(2 * slowRenewal)
	if id == 2 {
		return 0, node.ErrTimeout
	}
	return 5, nil
}

func TestFailedConcurrentRenewalEndsIdleStream(t *testing.T) {
	n := &failingRenewals{fakeNode: newFakeNode(t, machine.Config{})}
	conn, _ := serve(t, n.fakeNode, func(c *Config) { c.Node = n })
	ka, err := pb.NewLeaseClient(conn).LeaseKeepAlive(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for id := range int64(3) {
		if err := ka.Send(&pb.LeaseKeepAliveRequest{ID: id}); err != nil {
			t.Fatal(err)
		}
	}
	for id, want := range []error{nil, nil, rpctypes.ErrGRPCTimeout} {
		if _, err := ka.Recv(); !errors.Is(err, want) {
			t.Fatalf("renewal %d: %v; want %v", id, err, want)
		}
	}
	if !n.breakable.Load() {
		t.Error("this release of grpc has no WriteStatus, so each keep-alive stream costs a second goroutine")
	}
}
