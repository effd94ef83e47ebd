package sdk_test

import (
	"context"
	"fmt"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

// A namedConn reports the address that was dialed.
type namedConn struct {
	net.Conn
	addr string
}

func (c namedConn) RemoteAddr() net.Addr { return &net.UnixAddr{Name: c.addr} }

func TestStreamsWithOneKeyMeetAtOneMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n membertest.Network
		m, endpoints, silent := membertest.Open(t), []string{"a:1", "b:1", "c:1"}, ""
		for _, e := range endpoints {
			n.Set(e, m)
		}

		// reached returns the endpoints that the streams of several new clients reach.
		reached := func(key string) (all []string) {
			for i := range 6 {
				drops := silent
				dial := func(ctx context.Context, addr string) (net.Conn, error) {
					if addr == drops {
						<-ctx.Done()
						return nil, ctx.Err()
					}
					conn, err := n.Dial(ctx, addr)
					return namedConn{conn, addr}, err
				}
				rotated := slices.Concat(endpoints[i%3:], endpoints[:i%3])
				c, err := sdk.Open(t.Context(), sdk.Config{Endpoints: rotated, Dial: dial})
				if err != nil {
					t.Fatal(err)
				}
				if _, err := c.Put(t.Context(), "k", nil); err != nil {
					t.Fatal(err)
				}

				conn, began := []grpc.ClientConnInterface{c.Conn(), c.Relay()}[i%2], time.Now()
				s, err := pb.NewWatchClient(conn).Watch(t.Context(), clientinfo.Affinity{Key: key})
				if err != nil || time.Since(began) > time.Second {
					t.Fatalf("opening a stream took %v: %v", time.Since(began), err)
				}
				p, _ := peer.FromContext(s.Context())
				all = append(all, p.Addr.String())
				_ = c.Close()
			}
			slices.Sort(all)
			return slices.Compact(all)
		}

		chosen := map[string]string{}
		for i := 0; len(chosen) < len(endpoints); i++ {
			got := reached(fmt.Sprint(i))
			if len(got) != 1 || i > 30 {
				t.Fatalf("key %d reached %v; earlier keys: %v", i, got, chosen)
			}
			chosen[got[0]] = fmt.Sprint(i)
		}

		silent = "a:1"
		second := reached(chosen["a:1"])
		if len(second) != 1 || second[0] == "a:1" {
			t.Errorf("with a silent member, streams reached %v", second)
		}
		silent = ""
		n.Set("a:1", nil)
		if got := reached(chosen["a:1"]); !slices.Equal(got, second) {
			t.Errorf("with a stopped member, streams reached %v, want %v", got, second)
		}

		n.Set("a:1", membertest.Open(t)) // another cluster
		c := openOn(t, nil, &n, "b:1")
		if _, err := c.Put(t.Context(), "k", nil); err != nil {
			t.Fatal(err)
		}
		history := c.History()
		if err := c.SetEndpoints("a:1", "b:1", "c:1"); err != nil {
			t.Fatal(err)
		}
		s, err := pb.NewWatchClient(c.Conn()).Watch(t.Context(), clientinfo.Affinity{Key: chosen["a:1"]})
		if err != nil {
			t.Fatal(err)
		}
		create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}
		_ = s.Send(&pb.WatchRequest{RequestUnion: create}) // Recv reports a failure
		r, err := s.Recv()
		if err != nil || r.GetHeader().GetRevision() < 2 || c.History() != history {
			t.Errorf("with another cluster at the chosen address: got %v and %v", r, err)
		}
	})
}
