package etcd

import (
	"fmt"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A compatTest checks one feature with etcd's official client. It has exclusive use of the key
// prefix p, but other tests write to the same store and advance its revision.
type compatTest struct {
	name string
	run  func(t *testing.T, c *harness.Cluster, cl *clientv3.Client, p string)
}

func compatTests() []compatTest {
	return []compatTest{
		{"range by key, prefix, from-key, limit and count", testRangeExtents},
		{"range sorted and filtered by revision", testRangeOrder},
		{"range at an old revision, serializable", testRangeRevisions},
		{"put with previous value, ignored value, ignored lease", testPutOptions},
		{"delete of one, a range and nothing", testDelete},
		{"txn with every compare", testTxnCompares},
		{"txn nested in a txn", testTxnNested},
		{"txn that is malformed", testTxnRefused},
		{"errors have etcd's text and code", testErrors},
		{"compaction", testCompaction},
		{"watch from a past and from a future revision", testWatchRevisions},
		{"watch of a range with previous values and filters", testWatchOptions},
		{"watch progress", testWatchProgress},
		{"watch in fragments", testWatchFragments},
		{"watch cancelled, and one on a compacted revision", testWatchEnds},
		{"many watches on one stream", testWatchMany},
		{"lease granted, attached, listed, revoked", testLease},
		{"lease kept alive, then not", testLeaseExpiry},
		{"mutex", testMutex},
		{"election", testElection},
		{"members, status, health", testMembers},
		{"a key space inside another", testNamespace},
		{"services found by name", testNaming},
		{"keys leased to their readers", testLeasing},
		{"a mirror", testMirror},
		{"reads in order, whichever member answers", testOrdering},
	}
}

func TestCompatEtcdClientWithOneMember(t *testing.T) {
	slot.Parallel(t)
	runCompat(t, harness.StartCluster(t, 1))
}

// These tests need one leader throughout, which a short stall of a busy machine must not depose.
func TestCompatEtcdClientWithThreeMembers(t *testing.T) {
	slot.Parallel(t)
	runCompat(t, harness.StartCluster(t, 3, "--election-timeout=1000"))
}

func TestCompatEtcdClientOverTLSWithUsers(t *testing.T) {
	slot.Parallel(t)
	runCompat(t, harness.StartSecured(t, "m1", "m2", "m3"))
}

func runCompat(t *testing.T, c *harness.Cluster) {
	for i, test := range compatTests() {
		t.Run(test.name, func(t *testing.T) {
			test.run(t, c, harness.Connect(t, c.Endpoints()...), fmt.Sprintf("t%02d/", i))
		})
	}
}

// Many programs always authenticate, and continue if the server replies that authentication is
// disabled.
func TestCompatLoginWithoutUsers(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 1)
	cl, err := clientv3.New(clientv3.Config{
		Endpoints: c.Endpoints(), DialTimeout: harness.WaitTimeout, Username: "vault", Password: "secret",
	})
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	harness.Put(t, cl, "k", "v")
}

// keys concatenates the keys in r, after removing the given prefix from each.
func keys(r *clientv3.GetResponse, prefix string) string {
	s := ""
	for _, kv := range r.Kvs {
		s += string(kv.Key[len(prefix):])
	}
	return s
}

func testMembers(t *testing.T, c *harness.Cluster, cl *clientv3.Client, _ string) {
	harness.Put(t, cl, "members", "x")
	r := harness.Must[*clientv3.MemberListResponse](t)(cl.MemberList(harness.Within(t, harness.WaitTimeout)))
	if len(r.Members) != len(c.Members) {
		t.Fatalf("members: %v", r.Members)
	}
	byName := map[string]*harness.Member{}
	for _, m := range c.Members {
		byName[m.Name] = m
	}
	for _, got := range r.Members {
		m := byName[got.Name]
		if m == nil || len(got.ClientURLs) != 1 || got.ClientURLs[0] != m.URL(m.Client) ||
			len(got.PeerURLs) != 1 || got.PeerURLs[0] != m.URL(m.Peer) || got.IsLearner || got.ID == 0 {
			t.Errorf("member %v", got)
		}
	}
	leaders := map[uint64]bool{}
	for _, m := range c.Members {
		st := harness.StatusOf(t, cl, m)
		leaders[st.Leader] = true
		if st.Version != "3.7.3" || st.RaftTerm == 0 || st.RaftIndex == 0 || st.DbSize <= 0 || len(st.Errors) > 0 || st.IsLearner ||
			st.Header.ClusterId != r.Header.ClusterId {
			t.Errorf("status of %s: %v", m.Name, st)
		}
		one := harness.Connect(t, m.Client)
		h, err := grpc_health_v1.NewHealthClient(one.ActiveConnection()).Check(harness.Within(t, harness.WaitTimeout),
			&grpc_health_v1.HealthCheckRequest{})
		if err != nil || h.Status != grpc_health_v1.HealthCheckResponse_SERVING {
			t.Errorf("health of %s: %v, %v", m.Name, h, err)
		}
	}
	if len(leaders) != 1 || leaders[0] {
		t.Errorf("leaders = %v, want the same on all members", leaders)
	}
	// A client that is connected to only one member must be able to both read and write.
	for i, m := range c.Members {
		one := harness.Connect(t, m.Client)
		want := fmt.Sprint(i)
		harness.Put(t, one, "members", want)
		if got := harness.Get(t, one, "members", clientv3.WithSerializable()); string(got.Kvs[0].Value) != want {
			t.Errorf("%s doesn't read its own write: %v", m.Name, got.Kvs)
		}
	}
	_, err := cl.HashKV(harness.Within(t, harness.WaitTimeout), c.Members[0].Client, 0)
	if status.Code(err) != codes.Unimplemented && err != nil {
		t.Errorf("HashKV: %v, want an answer or Unimplemented", err)
	}
}
