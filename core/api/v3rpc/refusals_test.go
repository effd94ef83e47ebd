package v3rpc

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/musterhq/muster/core/access"
)

// putStream makes a context look like that of a Put handler.
type putStream struct{ grpc.ServerTransportStream }

func (putStream) Method() string { return pb.KV_Put_FullMethodName }

func TestTheTapRefusesOnlyTheCallerThatIsAboveItsShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const put, txn = pb.KV_Put_FullMethodName, pb.KV_Txn_FullMethodName
		// Half of the capacity is shared by all users. Start with that half fully in use.
		a := newAdmission(func() (int, int) { return 100, 200 }, nil)
		conn := origin{Addr: access.Addr{Addr: &net.TCPAddr{}, Conn: &access.Conn{}}, refusals: new(refusals)}
		as := func(from net.Addr, user string) context.Context {
			ctx := peer.NewContext(t.Context(), &peer.Peer{Addr: from})
			ctx = metadata.NewIncomingContext(ctx, metadata.Pairs(rpctypes.TokenFieldNameGRPC, "token of "+user))
			return access.With(grpc.NewContextWithServerTransportStream(ctx, putStream{}), access.Caller{User: user})
		}
		heavy, light := as(conn, "heavy"), as(conn, "light")
		if a.refuse(heavy, 10) == nil || a.refuses(heavy, put) {
			t.Error("the tap refuses while refusals can still be delayed")
		}
		a.pacer.held.Store(maxDelayed(200))
		if !a.refuses(heavy, put) {
			t.Error("the heavy user's put reaches its handler")
		}
		for name, refused := range map[string]bool{
			"another user on the connection": a.refuses(light, put),
			"the heavy user's transaction":   a.refuses(heavy, txn),
			"a call made in process":         a.refuses(as(access.Part{Name: "gateway"}, "light"), put),
		} {
			if refused {
				t.Errorf("%s is refused", name)
			}
		}
		for _, c := range []struct {
			caller context.Context
			shared bool
		}{{heavy, false}, {as(conn, ""), false}, {light, true}} {
			if err := receive(c.caller, func(any) error { return nil }, nil); err != nil || conn.refusals.shared(time.Now()) != c.shared {
				t.Errorf("after a call of %q the connection is shared: %t, %v", access.From(c.caller).User, !c.shared, err)
			}
		}
		<-time.After(refusalMemory)
		if a.refuses(heavy, put) {
			t.Error("the refusal is never forgotten")
		}
		a.admitted.Store(100) // a burst takes the remaining capacity before any handler has run
		for i := range 2 * graceCalls {
			if a.refuses(heavy, put) != (i >= graceCalls) {
				t.Errorf("call %d of a burst; want the first %d admitted", i, graceCalls)
			}
		}
		if a.refuses(light, put) {
			t.Error("another user's burst shuts the light one out")
		}
	})
}

func TestRefusalsAreSpacedOutUpToALimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p pacer
		const limit = 100
		began := time.Now()
		took := make(chan time.Duration, 2*limit)
		for range cap(took) {
			go func() { p.delay(t.Context(), 10, limit); took <- time.Since(began) }()
			synctest.Wait()
		}
		if len(took) != limit {
			t.Errorf("%d refusals were immediate, want %d", len(took), limit)
		}
		var last time.Duration
		for range cap(took) {
			last = <-took
		}
		if last != limit*refusalGap || p.held.Load() != 0 {
			t.Errorf("the last refusal came after %v, and %d are held", last, p.held.Load())
		}
		p.next = time.Now().Add(time.Hour)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		p.delay(ctx, 10, limit)
		if ctx.Err() != nil {
			t.Error("a refusal came after the client's deadline")
		}
	})
}
