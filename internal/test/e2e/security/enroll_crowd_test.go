package security

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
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

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/internal/testutil/speed"
)

var enrollHosts = flag.Int("enroll-hosts", 0, "how many hosts enroll; 0: 50 hosts, without the speed goal")

func TestManyHostsEnrollWhileNoOtherRequestFails(t *testing.T) {
	slot.Parallel(t)
	hosts := cmp.Or(*enrollHosts, 50)
	c := startWithDefaultTimeouts(t)
	spec := harness.Must[[]byte](t)(json.Marshal(crowdSpec{
		Token: c.Token(t, "--for=agent", "--uses="+strconv.Itoa(hosts)), Dir: t.TempDir(), Hosts: hosts,
		Members: []string{c.Members[0].Client, c.Members[1].Client, c.Members[2].Client},
	}))
	stop, began := startBystanders(harness.Within(t, 2*crowdTimeout), t, c), time.Now()
	crowd := harness.Start(t, program.NewOutput(), "", []string{crowdEnv + "=" + string(spec)},
		harness.Must[string](t)(os.Executable()))
	if state := crowd.Wait(t, 2*crowdTimeout); !state.Success() {
		t.Errorf("the hosts: %v:\n%s", state, harness.Tail(crowd.Log()))
	}
	took := time.Since(began)
	stop()

	const goal = time.Minute
	t.Logf("%d hosts enrolled and made a call in %v (goal %v)", hosts, took.Round(time.Millisecond), goal)
	if err := speed.Check(took, goal); *enrollHosts > 0 && err != nil {
		t.Error(err)
	}
	if listed := strings.Count(c.Ctl(t, "identity", "list", "--kind=agent"), "host-"); listed != hosts {
		t.Errorf("the cluster lists %d hosts, want %d", listed, hosts)
	}
}

// replacedPeer is logged when a member replaces a connection that a retired CA vouched for.
const replacedPeer = "replacing the connection to peer"

func TestReplacingTheCAsFailsNoRequest(t *testing.T) {
	slot.Parallel(t)
	c := startWithDefaultTimeouts(t)
	stop := startBystanders(harness.Within(t, 5*time.Minute), t, c)
	c.Ctl(t, "pki", "rotate", "--skip-lagging", "--grace=0s")
	for _, m := range c.Members {
		harness.Eventually(t, m.Name+" to replace its connections", func() bool {
			return strings.Count(m.Log(), replacedPeer) >= 2
		})
	}
	stop()
	for _, m := range c.Members {
		if _, since, _ := strings.Cut(m.Log(), `"phase":"issuing"`); since == "" || strings.Contains(since, "lost connection to peer") {
			t.Errorf("%s has missed a phase or lost a connection:\n%s", m.Name, harness.Tail(m.Log()))
		}
	}
}

// startWithDefaultTimeouts starts three members that a busy machine does not easily make elect.
func startWithDefaultTimeouts(t *testing.T) *harness.ManagedCluster {
	t.Helper()
	return harness.StartManaged(t, 3, "--heartbeat-interval=100", "--election-timeout=1000")
}

// startBystanders keeps a certificate user and a password user busy on each member, until stop is
// called. Any failure of theirs fails the test.
func startBystanders(ctx context.Context, t *testing.T, c *harness.ManagedCluster) (stop func()) {
	t.Helper()
	c.Ctl(t, "role", "add", "app")
	c.Ctl(t, "role", "grant-permission", "app", "readwrite", "app/", "--prefix")
	c.Ctl(t, "user", "add", "anne:secret")
	c.Ctl(t, "user", "grant-role", "anne", "app")
	c.Ctl(t, "enroll", "--profile=app", "--enroll-file="+c.TokenFile(t, "--for=client", "--name=app", "--role=app"))
	var working sync.WaitGroup
	done, certificate := make(chan struct{}), harness.ProfileTLS(t, c.Profile("app"))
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

// crowdEnv makes the test binary act as the hosts of a crowdSpec. In the test's own process, their
// goroutines would keep the bystanders from running.
const crowdEnv = "MUSTER_E2E_CROWD"

const crowdTimeout = 3 * time.Minute

type crowdSpec struct {
	Token, Dir string
	Hosts      int
	Members    []string
}

// crowdWorker enrolls all hosts at once, and returns the exit code.
func crowdWorker(encoded string) int {
	var spec crowdSpec
	err := json.Unmarshal([]byte(encoded), &spec)
	token, tokenErr := enroll.ParseToken(spec.Token)
	if err = cmp.Or(err, tokenErr); err == nil {
		ctx, cancel := context.WithTimeout(context.Background(), crowdTimeout)
		defer cancel()
		var wg sync.WaitGroup
		errs := make([]error, spec.Hosts)
		for n := range errs {
			wg.Go(func() {
				name := fmt.Sprintf("host-%04d", n)
				errs[n] = enrollAndRead(ctx, filepath.Join(spec.Dir, name), token, name, spec.Members[n%len(spec.Members)])
			})
		}
		wg.Wait()
		err = errors.Join(errs...)
	}
	if err != nil {
		fmt.Println(err)
		return 1
	}
	return 0
}

// enrollAndRead enrolls a host, and reads its record from a member with the new certificate.
func enrollAndRead(ctx context.Context, dir string, token enroll.Token, name, member string) error {
	p, err := profile.Enroll(ctx, dir, token, name, nil)
	if err != nil {
		return err
	}
	config, err := p.TLSConfig()
	if err != nil {
		return err
	}
	conn, err := dialWithoutRetries(member, config)
	if err != nil {
		return err
	}
	defer conn.Close()
	// The hosts share a process, which on a busy machine can be too slow for a connection's first
	// attempt. The call itself is sent once.
	_, err = pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte(hostrecord.HostKey(name))}, grpc.WaitForReady(true))
	return err
}

func dialWithoutRetries(address string, config *tls.Config) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(credentials.NewTLS(config)), grpc.WithDisableRetry())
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
func newBystander(
	ctx context.Context, t *testing.T, m *harness.Member, name string,
	config *tls.Config, login *pb.AuthenticateRequest,
) *bystander {
	t.Helper()
	conn := harness.Must[*grpc.ClientConn](t)(dialWithoutRetries(m.Client, config))
	t.Cleanup(func() { conn.Close() })
	if login != nil {
		r := harness.Must[*pb.AuthenticateResponse](t)(pb.NewAuthClient(conn).Authenticate(ctx, login))
		ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, r.Token)
	}
	b, leases := &bystander{ctx: ctx, key: []byte("app/" + m.Name + "/" + name), kv: pb.NewKVClient(conn)}, pb.NewLeaseClient(conn)
	b.lease = harness.Must[*pb.LeaseGrantResponse](t)(leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 15})).ID
	b.renewal = harness.Must[pb.Lease_LeaseKeepAliveClient](t)(leases.LeaseKeepAlive(ctx))
	b.watch = harness.Must[pb.Watch_WatchClient](t)(pb.NewWatchClient(conn).Watch(ctx))
	if err := b.watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: b.key}}}); err != nil {
		t.Fatal(err)
	}
	if r := harness.Must[*pb.WatchResponse](t)(b.watch.Recv()); !r.Created || r.Canceled {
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
		return fmt.Errorf("get: %w", cmp.Or(err, fmt.Errorf("got %v", r)))
	}
	if r, err := b.watch.Recv(); err != nil || len(r.Events) != 1 || string(r.Events[0].Kv.Value) != value {
		return fmt.Errorf("watch: %w", cmp.Or(err, fmt.Errorf("got %v", r)))
	}
	if err := b.renewal.Send(&pb.LeaseKeepAliveRequest{ID: b.lease}); err != nil {
		return fmt.Errorf("renew: %w", err)
	}
	if r, err := b.renewal.Recv(); err != nil || r.TTL <= 0 {
		return fmt.Errorf("renew: %w", cmp.Or(err, fmt.Errorf("got %v", r)))
	}
	return nil
}
