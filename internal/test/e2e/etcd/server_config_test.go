package etcd

import (
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/miekg/dns"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// Scripts, dashboards and clients written for etcd must keep working when Muster replaces it.

func TestMemberStartsWithEtcdConfiguration(t *testing.T) {
	slot.Parallel(t)
	sample, err := filepath.Abs("testdata/etcd.conf.yml")
	if err != nil {
		t.Fatal(err)
	}
	c := harness.StartCluster(t, 1, "--config-file", sample, "--max-wals", "3", "--logger", "zap",
		"--advertise-client-urls", "http://0.0.0.0:0", "--metrics=extensive")
	m := c.Members[0]
	// Once the member reports readiness, its DNS server must be ready too.
	if _, code := harness.QuerySRV(m.DNS, harness.WebName); code != dns.RcodeNameError {
		t.Errorf("DNS answers with code %d", code)
	}
	cl := harness.Connect(t, m.Client)
	members := harness.Must[*clientv3.MemberListResponse](t)(cl.MemberList(harness.Within(t, harness.WaitTimeout)))
	if want := "http://0.0.0.0" + m.Client[strings.LastIndexByte(m.Client, ':'):]; members.Members[0].ClientURLs[0] != want {
		t.Errorf("advertised: %v, want %s", members.Members[0].ClientURLs, want)
	}
	if r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints="+m.Client, "defrag"); r.Code != 0 ||
		!strings.HasPrefix(r.Stdout, "Finished defragmenting etcd member["+m.Client+"]. took ") ||
		!strings.Contains(r.Stdout, "nothing to do") {
		t.Errorf("defrag: %+v", r)
	}

	harness.Get(t, cl, "k")
	resp, err := http.Get("http://" + m.Client + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	metrics, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"\netcd_server_range_duration_seconds_count{success=\"true\"} ", "\ngo_sched_latencies_seconds_count "} {
		if !strings.Contains(string(metrics), want) {
			t.Errorf("/metrics lacks %s", want)
		}
	}

	large, err := clientv3.New(clientv3.Config{
		Endpoints: c.Endpoints(), MaxCallSendMsgSize: 20 << 20, DialOptions: []grpc.DialOption{grpc.WithDefaultCallOptions(grpc.WaitForReady(true))},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer large.Close()
	_, err = large.Put(harness.Within(t, harness.WaitTimeout), "k", strings.Repeat("x", 2<<20-100))
	harness.RequireError(t, "a value of 2 MiB", err, rpctypes.ErrRequestTooLarge)
	if _, err = large.Put(harness.Within(t, harness.WaitTimeout), "k",
		strings.Repeat("x", 10<<20)); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("a value of 10 MiB: %v; want it refused by the transport", err)
	}
}

func TestLeasesAreListedByExpiryAndTheHashOutlivesARestart(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 1)
	m := c.Members[0]
	cl := harness.Connect(t, m.Client)
	// The leader records the cluster version at its first tick, which changes the hash.
	harness.Eventually(t, "the cluster version is set", func() bool {
		resp := harness.Must[*http.Response](t)(http.Get("http://" + m.Client + "/metrics"))
		defer resp.Body.Close()
		return strings.Contains(string(harness.Must[[]byte](t)(io.ReadAll(resp.Body))), "etcd_cluster_version{")
	})
	var want []clientv3.LeaseID
	for _, ttl := range []int64{3000, 2000, 1000} {
		l := harness.Must[*clientv3.LeaseGrantResponse](t)(cl.Grant(harness.Within(t, harness.WaitTimeout), ttl))
		want = append([]clientv3.LeaseID{l.ID}, want...)
	}
	harness.Put(t, cl, "k", "v")
	for i, l := range harness.Must[*clientv3.LeaseLeasesResponse](t)(
		cl.Leases(harness.Within(t, harness.WaitTimeout))).Leases {
		if l.ID != want[i] {
			t.Errorf("lease %d is %x, want %x", i, l.ID, want[i])
		}
	}
	hash := func() uint32 {
		t.Helper()
		r := harness.Must[*pb.HashResponse](t)(
			pb.NewMaintenanceClient(cl.ActiveConnection()).Hash(harness.Within(t, harness.WaitTimeout),
				&pb.HashRequest{}, grpc.WaitForReady(true)))
		return r.Hash
	}
	before := hash()
	m.Stop(t)
	m.Start(t)
	if after := hash(); after != before {
		t.Errorf("hash %x before a restart, %x after it", before, after)
	}
	harness.Put(t, cl, "k", "w")
	if hash() == before {
		t.Error("the hash does not depend on the stored data")
	}
}

func TestStrictReconfigCheckFollowsReceivingMember(t *testing.T) {
	slot.Parallel(t)
	c := harness.NewCluster(t, 3)
	lax := c.Members[1]
	lax.Args = append(lax.Args, "--strict-reconfig-check=false")
	c.StartAll(t)
	c.MakeLeader(t, harness.Connect(t, c.Endpoints()...), c.Members[0])
	c.Members[2].Kill()
	add := func(m *harness.Member) error {
		_, err := harness.Connect(t, m.Client).MemberAddAsLearner(harness.Within(t, harness.WaitTimeout),
			[]string{"http://" + harness.FreePort(t)})
		return err
	}
	harness.RequireError(t, "request to a strict member", add(c.Members[0]), rpctypes.ErrUnhealthy)
	if err := add(lax); err != nil {
		t.Errorf("request to a non-strict member: %v", err)
	}
}
