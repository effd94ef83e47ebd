package e2e

import (
	"errors"
	"fmt"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	shared "github.com/musterhq/muster/internal/testutil/must"
)

// A compatTest checks one feature with etcd's official client. It has exclusive use of the key
// prefix p, but other tests write to the same store and advance its revision.
type compatTest struct {
	name string
	run  func(t *testing.T, c *Cluster, cl *clientv3.Client, p string)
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

func TestCompatEtcdClientWithOneMember(t *testing.T) { runCompat(t, startCluster(t, 1)) }

// These tests need one leader throughout, which a short stall of a busy machine must not depose.
func TestCompatEtcdClientWithThreeMembers(t *testing.T) {
	runCompat(t, startCluster(t, 3, "--election-timeout=1000"))
}

func TestCompatEtcdClientOverTLSWithUsers(t *testing.T) {
	t.Parallel()
	runCompat(t, startSecured(t, "m1", "m2", "m3"))
}

func runCompat(t *testing.T, c *Cluster) {
	for i, test := range compatTests() {
		t.Run(test.name, func(t *testing.T) {
			test.run(t, c, connect(t, c.Endpoints()...), fmt.Sprintf("t%02d/", i))
		})
	}
}

// Many programs always authenticate, and continue if the server replies that authentication is
// disabled.
func TestCompatLoginWithoutUsers(t *testing.T) {
	c := startCluster(t, 1)
	cl, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), DialTimeout: waitTimeout, Username: "vault", Password: "secret"})
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	put(t, cl, "k", "v")
}

// must returns a function that fails the test if err is not nil and otherwise returns v. The
// tests of released versions call must.Have in this form, which hides the package's name here.
func must[T any](t *testing.T) func(v T, err error) T {
	return func(v T, err error) T {
		t.Helper()
		return shared.Have(v, err)(t)
	}
}

func put(t *testing.T, cl *clientv3.Client, key, value string, opts ...clientv3.OpOption) *clientv3.PutResponse {
	t.Helper()
	r, err := cl.Put(within(t, waitTimeout), key, value, opts...)
	if err != nil {
		t.Fatalf("put %s: %v", key, err)
	}
	return r
}

func get(t *testing.T, cl *clientv3.Client, key string, opts ...clientv3.OpOption) *clientv3.GetResponse {
	t.Helper()
	r, err := cl.Get(within(t, waitTimeout), key, opts...)
	if err != nil {
		t.Fatalf("get %s: %v", key, err)
	}
	return r
}

// keys concatenates the keys in r, after removing the given prefix from each.
func keys(r *clientv3.GetResponse, prefix string) string {
	s := ""
	for _, kv := range r.Kvs {
		s += string(kv.Key[len(prefix):])
	}
	return s
}

func requireError(t *testing.T, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) || rpctypes.ErrorDesc(err) != rpctypes.ErrorDesc(want) {
		t.Errorf("%s: error %v (%T), want %v", what, err, err, want)
	}
}

func testMembers(t *testing.T, c *Cluster, cl *clientv3.Client, _ string) {
	put(t, cl, "members", "x")
	r := must[*clientv3.MemberListResponse](t)(cl.MemberList(within(t, waitTimeout)))
	if len(r.Members) != len(c.Members) {
		t.Fatalf("members: %v", r.Members)
	}
	byName := map[string]*Member{}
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
		st := statusOf(t, cl, m)
		leaders[st.Leader] = true
		if st.Version != "3.7.3" || st.RaftTerm == 0 || st.RaftIndex == 0 || st.DbSize <= 0 || len(st.Errors) > 0 || st.IsLearner ||
			st.Header.ClusterId != r.Header.ClusterId {
			t.Errorf("status of %s: %v", m.Name, st)
		}
		one := connect(t, m.Client)
		h, err := grpc_health_v1.NewHealthClient(one.ActiveConnection()).Check(within(t, waitTimeout), &grpc_health_v1.HealthCheckRequest{})
		if err != nil || h.Status != grpc_health_v1.HealthCheckResponse_SERVING {
			t.Errorf("health of %s: %v, %v", m.Name, h, err)
		}
	}
	if len(leaders) != 1 || leaders[0] {
		t.Errorf("leaders = %v, want the same on all members", leaders)
	}
	// A client that is connected to only one member must be able to both read and write.
	for i, m := range c.Members {
		one := connect(t, m.Client)
		want := fmt.Sprint(i)
		put(t, one, "members", want)
		if got := get(t, one, "members", clientv3.WithSerializable()); string(got.Kvs[0].Value) != want {
			t.Errorf("%s doesn't read its own write: %v", m.Name, got.Kvs)
		}
	}
	_, err := cl.HashKV(within(t, waitTimeout), c.Members[0].Client, 0)
	if status.Code(err) != codes.Unimplemented && err != nil {
		t.Errorf("HashKV: %v, want an answer or Unimplemented", err)
	}
}
