package harness

import (
	"crypto/tls"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/sdk"
)

// A CertUser calls a member with a client certificate.
type CertUser struct{ *grpc.ClientConn }

// DialWithCert connects to m with the certificate in cfg.
func DialWithCert(t *testing.T, m *Member, cfg *tls.Config) CertUser {
	t.Helper()
	conn := Must[*grpc.ClientConn](t)(grpc.NewClient("passthrough:///"+m.Client,
		grpc.WithTransportCredentials(credentials.NewTLS(cfg))))
	t.Cleanup(func() { conn.Close() })
	return CertUser{conn}
}

// Get returns a key, or nil if it does not exist.
func (u CertUser) Get(t *testing.T, key string) *mvccpb.KeyValue {
	t.Helper()
	r := Must[*pb.RangeResponse](t)(pb.NewKVClient(u).Range(Within(t, WaitTimeout), &pb.RangeRequest{Key: []byte(key)}))
	if len(r.Kvs) == 0 {
		return nil
	}
	return r.Kvs[0]
}

// Await waits until key exists, and returns it.
func (u CertUser) Await(t *testing.T, key string) (kv *mvccpb.KeyValue) {
	t.Helper()
	Eventually(t, key+" exists", func() bool { kv = u.Get(t, key); return kv != nil })
	return kv
}

// HostRecord waits for a host's record, and returns it.
func (u CertUser) HostRecord(t *testing.T, node string) hostrecord.Host {
	t.Helper()
	return Must[hostrecord.Host](t)(hostrecord.Decode[hostrecord.Host](u.Await(t, hostrecord.HostKey(node)).Value))
}

// OpenWatchClient returns a client that logs in with a password, and whose timeout is WaitTimeout.
func OpenWatchClient(t *testing.T, endpoint, user, password string) *sdk.Client {
	t.Helper()
	c, err := sdk.Open(t.Context(),
		sdk.Config{Endpoints: []string{endpoint}, Username: user, Password: password, Timeout: WaitTimeout})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// SDKClient returns a client that is closed when the test ends.
func SDKClient(t *testing.T, config *tls.Config, endpoints ...string) *sdk.Client {
	t.Helper()
	client := Must[*sdk.Client](t)(sdk.Open(t.Context(), sdk.Config{Endpoints: endpoints, TLS: config}))
	t.Cleanup(func() { client.Close() })
	return client
}

// DialPlain returns a gRPC connection without TLS, which is closed when the test ends.
func DialPlain(t *testing.T, addr string) *grpc.ClientConn {
	t.Helper()
	conn := Must[*grpc.ClientConn](t)(grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials())))
	t.Cleanup(func() { conn.Close() })
	return conn
}
