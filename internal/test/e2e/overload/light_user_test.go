package overload

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/load/h2load"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/speed"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
)

var (
	lightFor  = flag.Duration("light-user", 0, "how long a light user runs beside each heavy load; 0: not at all")
	lightEtcd = flag.String("light-user-etcd", "", "an etcd server to measure under the same writes and reads")
)

// These constants are the performance goals for each operation of the "light" user. That user sends
// a few requests while another user puts the cluster under heavy load.
const (
	leastSuccess  = 0.999
	longestMedian = 100 * time.Millisecond
	// The median latency may exceed longestMedian if it is at most this multiple of the median on
	// an idle cluster.
	mostSlowdown = 5
)

// heavyLoad describes the workload of the user "heavy", which runs in another process.
type heavyLoad struct {
	name    string
	clients int
	members int  // with three members, the two users connect to different followers
	etcd    bool // also run against etcd
}

func TestALightUserBesideAHeavyOne(t *testing.T) {
	if *lightFor == 0 {
		t.Skip("measures speed: run make overload")
	}
	for _, load := range []heavyLoad{
		{name: "writes", clients: 30_000, members: 1, etcd: true},
		{name: "reads", clients: 50, members: 1, etcd: true},
		{name: "searches", clients: 50, members: 1},
		{name: "forwarded", clients: 30_000, members: 3},
		{name: "logins", clients: 200, members: 1},
		{name: "copying-txns", clients: 20, members: 1},
		{name: "comparing-txns", clients: 20, members: 1},
		{name: "counting-txns", clients: 200, members: 1},
		{name: "medium-txns", clients: 500, members: 1},
		{name: "renewals", clients: 30_000, members: 3},
		{name: "grants", clients: 30_000, members: 1},
	} {
		t.Run(load.name, func(t *testing.T) {
			t.Run("muster", func(t *testing.T) {
				c := harness.StartCluster(t, load.members, "--heartbeat-interval=100", "--election-timeout=3000")
				members := c.Members
				if len(members) > 1 {
					leader := c.Leader(t, harness.Connect(t, c.Endpoints()...))
					members = slices.DeleteFunc(slices.Clone(members), func(m *harness.Member) bool {
						return m == leader
					})
				}
				for _, missed := range runBeside(t, load, members[0].Client, members[len(members)-1].Client) {
					t.Error(missed)
				}
			})
			if load.etcd && *lightEtcd != "" {
				t.Run("etcd", func(t *testing.T) {
					addr := startComparedEtcd(t)
					runBeside(t, load, addr, addr)
				})
			}
		})
	}
}

func startComparedEtcd(t *testing.T) (addr string) {
	t.Helper()
	m := cluster.NewMember(t, "e")
	addr = m.Client
	p := harness.Start(t, program.NewOutput(), "", nil, *lightEtcd,
		append(m.Flags(), cluster.InitialCluster(m), "--log-level=error")...)
	if _, err := harness.Connect(t, addr).Get(harness.Within(t, harness.WaitTimeout), "x"); err != nil {
		t.Fatalf("etcd: %v: %s", err, harness.Tail(p.Log()))
	}
	return addr
}

// runBeside measures the light user's requests with and without the heavy user's load. It prints
// both results and returns the checks that failed.
func runBeside(t *testing.T, load heavyLoad, heavyAddr, lightAddr string) (missed []string) {
	t.Helper()
	token := prepareUsers(t, heavyAddr, load)
	ops := lightOperations(t, lightAddr)
	idle := measureAll(t.Context(), ops, 2*time.Second)

	const rampUp = time.Second
	spec := harness.Must[[]byte](t)(
		json.Marshal(heavySpec{load.name, heavyAddr, token, load.clients, *lightFor + rampUp}))
	heavy := harness.Start(t, program.NewOutput(), "", []string{heavyEnv + "=" + string(spec)},
		harness.Must[string](t)(os.Executable()))
	if err := heavy.AwaitLine(harness.Within(t, harness.WaitTimeout), heavyBegun); err != nil {
		t.Fatalf("the heavy user: %v: %s", err, harness.Tail(heavy.Log()))
	}
	pace(t.Context(), rampUp)
	loaded := measureAll(t.Context(), ops, *lightFor)
	state := heavy.Wait(t, 2*time.Minute)
	report := strings.TrimSpace(strings.TrimPrefix(heavy.Log(), heavyBegun))
	if !state.Success() {
		missed = append(missed, "the heavy user failed: "+harness.Tail(report))
	}

	var table strings.Builder
	w := tabwriter.NewWriter(&table, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprint(w, "light user\trequests\tsuccess\tidle median\tmedian\tgoal\tp99\t\n")
	for i, op := range ops {
		alone, m := idle[i].quantile(50), loaded[i]
		success := 1 - float64(len(m.failures))/float64(len(m.times))
		goal := max(longestMedian, mostSlowdown*alone)
		fmt.Fprintf(w, "%s\t%d\t%.1f %%\t%v\t%v\t%v\t%v\t\n",
			op.name, len(m.times), 100*success, alone, m.quantile(50), goal, m.quantile(99))

		if len(idle[i].failures) > 0 {
			t.Errorf("%s fails without load: %v", op.name, idle[i].failures[0])
		}
		if success < leastSuccess {
			missed = append(missed, fmt.Sprintf("%s: %d of %d failed, the first: %v", op.name, len(m.failures), len(m.times), m.failures[0]))
		}
		if err := speed.Check(m.quantile(50), goal); err != nil {
			missed = append(missed, fmt.Sprintf("%s: the median request %v", op.name, err))
		}
	}
	_ = w.Flush() // writes to memory cannot fail
	t.Logf("%d heavy clients: %s\n%s", load.clients, report, &table)
	return missed
}

// prepareUsers stores the load's data, enables authentication and returns the heavy user's token.
func prepareUsers(t *testing.T, addr string, load heavyLoad) string {
	t.Helper()
	admin, ctx := harness.Connect(t, addr), harness.Within(t, 2*time.Minute)
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	var keys, size int
	switch load.name {
	case "reads", "copying-txns", "medium-txns":
		keys, size = 5000, 1000
	case "searches", "comparing-txns", "counting-txns":
		keys, size = 200_000, 10
	}
	for first := 0; first < keys; first += 125 {
		var puts []clientv3.Op
		for i := range 125 {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("/heavy/%07d", first+i), strings.Repeat("v", size)))
		}
		check(admin.Txn(ctx).Then(puts...).Commit())
	}
	for user, prefixes := range map[string][]string{"root": nil, "heavy": {"/heavy/"}, "light": {"/light/", "light-", "/muster/"}} {
		check(admin.UserAdd(ctx, user, user))
		check(admin.RoleAdd(ctx, user))
		check(admin.UserGrantRole(ctx, user, user))
		for _, p := range prefixes {
			check(admin.RoleGrantPermission(ctx, user, p, clientv3.GetPrefixRangeEnd(p), clientv3.PermissionType(clientv3.PermReadWrite)))
		}
	}
	check(admin.AuthEnable(ctx))
	return harness.Must[*clientv3.AuthenticateResponse](t)(admin.Authenticate(ctx, "heavy", "heavy")).Token
}

// A lightOperation is a request that is repeated at intervals, concurrently with the others.
type lightOperation struct {
	name  string
	pause time.Duration
	run   func(ctx context.Context, n int) error
}

func lightOperations(t *testing.T, addr string) []lightOperation {
	t.Helper()
	cl := harness.Must[*sdk.Client](t)(sdk.Open(t.Context(),
		sdk.Config{Endpoints: []string{addr}, Username: "light", Password: "light"}))
	t.Cleanup(func() { cl.Close() })
	session := harness.Must[*sdk.Session](t)(sdk.NewSession(t.Context(), cl, sdk.WithTTL(time.Minute)))
	t.Cleanup(func() { _ = session.Close(context.WithoutCancel(t.Context())) })
	mutex := lock.NewMutex(session, "/light/lock")
	reg := registry.New(registry.Config{Store: cl})
	register := func(ctx context.Context, id string) error {
		return reg.Register(ctx, session.Lease(), registry.Registration{Instance: registry.Instance{
			NS: "default", Svc: "web", ID: id, Node: "host",
			Endpoints: []registry.Endpoint{{Addr: "127.0.0.1", Port: 80}},
		}})
	}
	if err := register(t.Context(), "checked"); err != nil {
		t.Fatal(err)
	}
	logins, registered := harness.Connect(t, addr), 0
	const often = 20 * time.Millisecond
	return []lightOperation{
		{"put", often, func(ctx context.Context, _ int) error {
			_, err := cl.Put(ctx, "/light/key", []byte("value"))
			return err
		}},
		{"get", often, func(ctx context.Context, _ int) error {
			_, err := cl.Get(ctx, "/light/key")
			return err
		}},
		{"lock and unlock", often, func(ctx context.Context, _ int) error {
			held, err := mutex.Lock(ctx)
			if err != nil {
				return err
			}
			return held.Unlock(ctx)
		}},
		{"registration", often, func(ctx context.Context, _ int) error {
			registered++
			return register(ctx, fmt.Sprint("i", registered))
		}},
		{"health change", often, func(ctx context.Context, n int) error {
			status := []registry.Status{registry.StatusCritical, registry.StatusPassing}[n%2]
			return reg.SetHealth(ctx, session.Lease(),
				map[registry.Ref]registry.Health{{NS: "default", Svc: "web", ID: "checked"}: {Status: status}})
		}},
		{"renewal", often, func(ctx context.Context, _ int) error {
			_, err := cl.KeepAliveOnce(ctx, session.Lease())
			return err
		}},
		{"login", 400 * time.Millisecond, func(ctx context.Context, _ int) error {
			_, err := logins.Authenticate(ctx, "light", "light")
			return err
		}},
	}
}

// lightResult holds the latencies of all requests of one operation, including failed ones.
type lightResult struct {
	times    []time.Duration
	failures []error
}

func (r lightResult) quantile(percent int) time.Duration {
	return slices.Sorted(slices.Values(r.times))[len(r.times)*percent/100].Round(100 * time.Microsecond)
}

func measureAll(ctx context.Context, ops []lightOperation, d time.Duration) []lightResult {
	results, end := make([]lightResult, len(ops)), time.Now().Add(d)
	var wg sync.WaitGroup
	for i, op := range ops {
		wg.Go(func() {
			r := &results[i]
			for n := 0; n == 0 || pace(ctx, op.pause) && time.Now().Before(end); n++ {
				ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
				began := time.Now()
				if err := op.run(ctx, n); err != nil {
					r.failures = append(r.failures, err)
				}
				r.times = append(r.times, time.Since(began))
				cancel()
			}
		})
	}
	wg.Wait()
	return results
}

const (
	// heavyEnv names the environment variable that makes the test binary run as the heavy user. Its
	// value is an encoded heavySpec.
	heavyEnv   = "MUSTER_E2E_HEAVY"
	heavyBegun = "begun"
)

type heavySpec struct {
	Load, Addr, Token string
	Clients           int
	Duration          time.Duration
}

func heavyWorker(text string) int {
	var spec heavySpec
	var report h2load.Report
	err := json.Unmarshal([]byte(text), &spec)
	if err == nil {
		report, err = spec.run()
	}
	if err == nil && report.Done == 0 {
		err = errors.New("no request succeeded")
	}
	fmt.Printf("%.0f requests/s succeeded; failures: %v\n", report.PerSecond(), report.Errors)
	if err != nil {
		fmt.Println(err)
		return 1
	}
	return 0
}

func (s heavySpec) run() (h2load.Report, error) {
	method, request := pb.KV_Put_FullMethodName, proto.Message(&pb.PutRequest{Key: []byte("/heavy/key"), Value: make([]byte, floodValue)})
	switch s.Load {
	case "searches":
		return s.search(), nil
	case "reads":
		method, request = pb.KV_Range_FullMethodName, &pb.RangeRequest{Key: []byte("/heavy/"), RangeEnd: []byte("/heavy0")}
	case "logins":
		method, request = pb.Auth_Authenticate_FullMethodName, &pb.AuthenticateRequest{Name: "heavy", Password: "heavy"}
	case "copying-txns", "comparing-txns", "counting-txns", "medium-txns":
		method, request = pb.KV_Txn_FullMethodName, heavyTxn(s.Load)
	case "renewals":
		method, request = pb.Lease_LeaseKeepAlive_FullMethodName, &pb.LeaseKeepAliveRequest{ID: 1}
	case "grants":
		method, request = pb.Lease_LeaseGrant_FullMethodName, &pb.LeaseGrantRequest{TTL: 2}
	}
	message, err := proto.Marshal(request)
	if err != nil {
		return h2load.Report{}, err
	}
	return h2load.Run(context.Background(), h2load.Config{
		Addrs: []string{s.Addr}, Token: s.Token, Conns: min(60, s.Clients), Clients: s.Clients,
		Method: method, Duration: s.Duration, Timeout: time.Minute, Begin: func() { fmt.Println(heavyBegun) },
		Next: func(int) func(int, []byte) []byte {
			return func(_ int, dst []byte) []byte { return append(dst, message...) }
		},
	})
}

// heavyTxn returns a transaction that writes one key and reads all of the heavy user's keys several
// times.
func heavyTxn(load string) *pb.TxnRequest {
	key, end := []byte("/heavy/"), []byte("/heavy0")
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("/heavy/key")}}}}}
	read := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key, RangeEnd: end, CountOnly: load == "counting-txns"}}}
	exist := &pb.Compare{Key: key, RangeEnd: end, Target: pb.Compare_VERSION, Result: pb.Compare_GREATER}
	switch load {
	case "copying-txns":
		txn.Success = append(txn.Success, slices.Repeat([]*pb.RequestOp{read}, 12)...)
	case "counting-txns":
		txn.Success = append(txn.Success, slices.Repeat([]*pb.RequestOp{read}, 100)...)
	case "comparing-txns":
		txn.Compare = slices.Repeat([]*pb.Compare{exist}, 20)
	case "medium-txns":
		txn.Compare = slices.Repeat([]*pb.Compare{exist}, 12)
	}
	return txn
}

// search repeats a search that visits every key and finds none.
func (s heavySpec) search() h2load.Report {
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: s.Clients}, Timeout: time.Minute}
	once := func() error {
		q, err := http.NewRequestWithContext(context.Background(), http.MethodGet, "http://"+s.Addr+"/v1/inspect/keys?prefix=/heavy/&search=absent", nil)
		if err != nil {
			return err
		}
		q.Header.Set("Authorization", s.Token)
		r, err := client.Do(q)
		if err != nil {
			return err
		}
		defer r.Body.Close()
		if _, err := io.Copy(io.Discard, r.Body); err != nil || r.StatusCode == http.StatusOK {
			return err
		}
		return errors.New(r.Status)
	}
	fmt.Println(heavyBegun)
	report, began := h2load.Report{Errors: map[string]uint64{}}, time.Now()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for range s.Clients {
		wg.Go(func() {
			for time.Since(began) < s.Duration {
				err := once()
				mu.Lock()
				if err == nil {
					report.Done++
				} else {
					report.Errors[err.Error()]++
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	report.Elapsed = time.Since(began)
	return report
}
