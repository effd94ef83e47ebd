package e2e

import (
	"cmp"
	"context"
	"crypto/tls"
	"flag"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/enroll"
	"github.com/musterhq/muster/internal/hostrecord"
	"github.com/musterhq/muster/internal/profile"
)

var enrollHosts = flag.Int("enroll-hosts", 0, "how many hosts must enroll within a minute; 0: 50 hosts, without the time limit")

func TestManyHostsEnrollWhileNoOtherRequestFails(t *testing.T) {
	t.Parallel()
	hosts := cmp.Or(*enrollHosts, 50)
	c := startWithDefaultTimeouts(t)
	token := must[enroll.Token](t)(enroll.ParseToken(c.Token(t, "--for=agent", "--uses="+strconv.Itoa(hosts))))
	ctx := within(t, 5*time.Minute)
	stop := startBystanders(ctx, t, c)
	var enrolling sync.WaitGroup
	dir, began := t.TempDir(), time.Now()
	for n := range hosts {
		enrolling.Go(func() {
			name := fmt.Sprintf("host-%04d", n)
			if err := enrollAndRead(ctx, filepath.Join(dir, name), token, name, c.Members[n%len(c.Members)]); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
	enrolling.Wait()
	took := time.Since(began)
	stop()

	t.Logf("%d hosts enrolled and made a call in %v", hosts, took.Round(time.Millisecond))
	if *enrollHosts > 0 && took > time.Minute {
		t.Error("that is more than a minute")
	}
	if listed := strings.Count(c.Ctl(t, "identity", "list", "--kind=agent"), "host-"); listed != hosts {
		t.Errorf("the cluster lists %d hosts, want %d", listed, hosts)
	}
}

// replacedPeer is logged when a member replaces a connection that a retired CA vouched for.
const replacedPeer = "replacing the connection to peer"

func TestReplacingTheCAsFailsNoRequest(t *testing.T) {
	t.Parallel()
	c := startWithDefaultTimeouts(t)
	stop := startBystanders(within(t, 5*time.Minute), t, c)
	c.Ctl(t, "pki", "rotate", "--skip-lagging", "--grace=0s")
	for _, m := range c.Members {
		eventually(t, m.Name+" to replace its connections", func() bool { return strings.Count(m.Log(), replacedPeer) >= 2 })
	}
	stop()
	for _, m := range c.Members {
		if _, since, _ := strings.Cut(m.Log(), `"phase":"issuing"`); since == "" || strings.Contains(since, "lost connection to peer") {
			t.Errorf("%s has missed a phase or lost a connection:\n%s", m.Name, tail(m.Log()))
		}
	}
}

// startWithDefaultTimeouts starts three members that a busy machine does not easily make elect.
func startWithDefaultTimeouts(t *testing.T) *managedCluster {
	t.Helper()
	return startManaged(t, 3, "--heartbeat-interval=100", "--election-timeout=1000")
}

// startBystanders keeps a certificate user and a password user busy on each member, until stop is
// called. Any failure of theirs fails the test.
func startBystanders(ctx context.Context, t *testing.T, c *managedCluster) (stop func()) {
	t.Helper()
	c.Ctl(t, "role", "add", "app")
	c.Ctl(t, "role", "grant-permission", "app", "readwrite", "app/", "--prefix")
	c.Ctl(t, "user", "add", "anne:secret")
	c.Ctl(t, "user", "grant-role", "anne", "app")
	c.Ctl(t, "enroll", "--profile=app", "--enroll-file="+c.TokenFile(t, "--for=client", "--name=app", "--role=app"))
	var working sync.WaitGroup
	done, certificate := make(chan struct{}), profileTLS(t, c.Profile("app"))
	stop = sync.OnceFunc(func() {
		close(done)
		working.Wait()
	})
	t.Cleanup(stop)
	for _, m := range c.Members {
		for _, b := range []*bystander{
			newBystander(ctx, t, m, "certificate", certificate, nil),
			newBystander(ctx, t, m, "password", &tls.Config{RootCAs: certificate.RootCAs}, &pb.AuthenticateRequest{Name: "anne", Password: "secret"}),
		} {
			working.Go(func() { b.workUntil(t, done) })
		}
	}
	return stop
}

// enrollAndRead enrolls a host, and reads its record from m with the new certificate.
func enrollAndRead(ctx context.Context, dir string, token enroll.Token, name string, m *Member) error {
	p, err := profile.Enroll(ctx, dir, token, name, nil)
	if err != nil {
		return err
	}
	config, err := p.TLSConfig()
	if err != nil {
		return err
	}
	conn, err := dialWithoutRetries(m, config)
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte(hostrecord.HostKey(name))})
	return err
}

func dialWithoutRetries(m *Member, config *tls.Config) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+m.Client, grpc.WithTransportCredentials(credentials.NewTLS(config)), grpc.WithDisableRetry())
}

// A bystander uses one member through plain gRPC. It never repeats a request, logs in again or
// reopens a stream, so it sees every failure.
type bystander struct {
	ctx     context.Context // carries the login token
	key     []byte
	lease   int64
	kv      pb.KVClient
	watch   pb.Watch_WatchClient
	renewal pb.Lease_LeaseKeepAliveClient
}

// newBystander logs in unless login is nil, and opens the streams.
func newBystander(ctx context.Context, t *testing.T, m *Member, name string, config *tls.Config, login *pb.AuthenticateRequest) *bystander {
	t.Helper()
	conn := must[*grpc.ClientConn](t)(dialWithoutRetries(m, config))
	t.Cleanup(func() { conn.Close() })
	if login != nil {
		r := must[*pb.AuthenticateResponse](t)(pb.NewAuthClient(conn).Authenticate(ctx, login))
		ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, r.Token)
	}
	b, leases := &bystander{ctx: ctx, key: []byte("app/" + m.Name + "/" + name), kv: pb.NewKVClient(conn)}, pb.NewLeaseClient(conn)
	b.lease = must[*pb.LeaseGrantResponse](t)(leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 15})).ID
	b.renewal = must[pb.Lease_LeaseKeepAliveClient](t)(leases.LeaseKeepAlive(ctx))
	b.watch = must[pb.Watch_WatchClient](t)(pb.NewWatchClient(conn).Watch(ctx))
	if err := b.watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: b.key}}}); err != nil {
		t.Fatal(err)
	}
	if r := must[*pb.WatchResponse](t)(b.watch.Recv()); !r.Created || r.Canceled {
		t.Fatalf("%s: the watch was not created: %v", b.key, r)
	}
	return b
}

// workUntil repeats bystander.round. Its last round begins after done is closed.
func (b *bystander) workUntil(t *testing.T, done <-chan struct{}) {
	var slowest time.Duration
	rounds := 0
	for last := false; !last; rounds++ {
		select {
		case <-done:
			last = true
		case <-time.After(10 * time.Millisecond):
		}
		began := time.Now()
		if err := b.round(strconv.Itoa(rounds)); err != nil {
			t.Errorf("%s, round %d: %v", b.key, rounds, err)
			return
		}
		slowest = max(slowest, time.Since(began))
	}
	t.Logf("%s: %d rounds, the slowest in %v", b.key, rounds, slowest.Round(time.Millisecond))
}

// round writes a value, reads it, receives it from the watch, and renews the lease.
func (b *bystander) round(value string) error {
	if _, err := b.kv.Put(b.ctx, &pb.PutRequest{Key: b.key, Value: []byte(value), Lease: b.lease}); err != nil {
		return fmt.Errorf("put: %w", err)
	}
	if r, err := b.kv.Range(b.ctx, &pb.RangeRequest{Key: b.key}); err != nil || len(r.Kvs) != 1 || string(r.Kvs[0].Value) != value {
		return fmt.Errorf("get: %v, %w", r, err)
	}
	if r, err := b.watch.Recv(); err != nil || len(r.Events) != 1 || string(r.Events[0].Kv.Value) != value {
		return fmt.Errorf("watch: %v, %w", r, err)
	}
	if err := b.renewal.Send(&pb.LeaseKeepAliveRequest{ID: b.lease}); err != nil {
		return fmt.Errorf("renew: %w", err)
	}
	if r, err := b.renewal.Recv(); err != nil || r.TTL <= 0 {
		return fmt.Errorf("renew: %v, %w", r, err)
	}
	return nil
}
