package v3rpc

import (
	"net"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/core/machine"
)

// A measuringListener records the largest buffer that the server has written to its connection.
type measuringListener struct {
	*bufconn.Listener
	largest atomic.Int64
}

type measuredConn struct {
	net.Conn
	largest *atomic.Int64
}

func (l *measuringListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return measuredConn{c, &l.largest}, err
}

func (c measuredConn) Write(p []byte) (int, error) {
	c.largest.Store(max(c.largest.Load(), int64(cap(p))))
	return c.Conn.Write(p)
}

// Every connection holds a buffer when all get an event, so its size decides a member's peak memory.
func TestAnEncryptedConnectionBuffersOneRecord(t *testing.T) {
	for encrypted, want := range map[bool]int64{true: 16 << 10, false: 64 << 10} {
		_, s := serve(t, newFakeNode(t, machine.Config{}), func(cfg *Config) { cfg.Encrypted = encrypted })
		l := &measuringListener{Listener: bufconn.Listen(1 << 20)}
		go s.Serve(l)

		kv, key, value := pb.NewKVClient(dialInMemory(t, l.Listener)), []byte("k"), make([]byte, 200<<10)
		if _, err := kv.Put(t.Context(), &pb.PutRequest{Key: key, Value: value}); err != nil {
			t.Fatal(err)
		}
		r, err := kv.Range(t.Context(), &pb.RangeRequest{Key: key})
		if err != nil || len(r.Kvs) != 1 || len(r.Kvs[0].Value) != len(value) {
			t.Fatalf("the value did not come back whole: %v", err)
		}
		if got := l.largest.Load(); got != want {
			t.Errorf("encrypted %t: the buffer has %d bytes; want %d", encrypted, got, want)
		}
	}
}
