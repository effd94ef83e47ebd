package ctl

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A fakeMember serves scripted responses to doctor's requests on one loopback port.
type fakeMember struct {
	pb.UnimplementedClusterServer
	pb.UnimplementedMaintenanceServer
	pb.UnimplementedLeaseServer
	pb.UnimplementedKVServer
	musterpb.UnimplementedQuotaServer

	*pb.Member
	url       string
	cluster   uint64
	leader    uint64
	members   []*pb.Member
	listErr   error
	statusErr error
	starting  string
	used      int64
	metrics   string
	httpCode  int
	clock     time.Duration
	httpDelay time.Duration
	readDelay time.Duration
	syncTime  float64 // seconds per log sync
	keyCopy   *linkstate.Cursor
	quotas    []*musterpb.PrefixQuota
	quotaWait atomic.Int64 // how long the last caller of QuotaList was prepared to wait
	writes    atomic.Int64

	routes    map[string]string // responses of the inspection API
	readErr   error             // for linearizable reads
	linkErr   error
	quotaErr  error
	advancing bool // the applied index grows
	applied   atomic.Uint64
}

func (p *fakeMember) header() *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: p.cluster, MemberId: p.ID, Revision: 5}
}

func (p *fakeMember) MemberList(_ context.Context, r *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	if r.Linearizable {
		return nil, status.Error(codes.Internal, "the doctor must not need a quorum")
	}
	return &pb.MemberListResponse{Header: p.header(), Members: p.members}, p.listErr
}

func (p *fakeMember) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	st := &pb.StatusResponse{Header: p.header(), Leader: p.leader, DbSizeInUse: p.used, DbSizeQuota: 1000}
	if p.advancing {
		st.RaftAppliedIndex = p.applied.Add(1)
	}
	return st, p.statusErr
}

func (p *fakeMember) LeaseRevoke(context.Context, *pb.LeaseRevokeRequest) (*pb.LeaseRevokeResponse, error) {
	p.writes.Add(1)
	return nil, status.Error(codes.NotFound, "no such lease")
}

func (p *fakeMember) Range(_ context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	<-time.After(p.readDelay)
	resp := &pb.RangeResponse{Header: p.header()}
	if p.keyCopy != nil && r.Serializable && string(r.Key) == linkstate.StatePrefix {
		resp.Kvs = []*mvccpb.KeyValue{{Key: []byte(linkstate.KeysState("eu", "to") + "cursor"), Value: p.keyCopy.Encode()}}
	}
	if !r.Serializable {
		return resp, p.readErr
	}
	return resp, p.linkErr
}

func (p *fakeMember) QuotaList(ctx context.Context, _ *emptypb.Empty) (*musterpb.PrefixQuotas, error) {
	deadline, _ := ctx.Deadline()
	p.quotaWait.Store(int64(time.Until(deadline)))
	<-time.After(p.readDelay)
	return &musterpb.PrefixQuotas{Quotas: p.quotas}, p.quotaErr
}

func (p *fakeMember) serveHTTP(w http.ResponseWriter, q *http.Request) {
	w.Header().Set("Date", time.Now().Add(p.clock).UTC().Format(http.TimeFormat))
	select {
	case <-time.After(p.httpDelay):
	case <-q.Context().Done():
		return
	}
	if body, ok := p.routes[path.Base(q.URL.Path)]; ok {
		fmt.Fprint(w, body)
		return
	}
	if q.URL.Path == "/readyz" {
		if p.starting != "" {
			fmt.Fprint(w, startingPrefix+p.starting)
		}
		return
	}
	w.WriteHeader(p.httpCode)
	fmt.Fprint(w, p.metrics+syncMetric(p.writes.Load(), p.syncTime*float64(p.writes.Load())))
}

func syncMetric(count int64, seconds float64) string {
	return fmt.Sprintf("# TYPE %[1]s histogram\n%[1]s_count %[2]d\n%[1]s_sum %[3]g\n", "etcd_disk_wal_fsync_duration_seconds", count, seconds)
}

// newFakeMembers returns three healthy members, a fourth that is not in the cluster, and a function
// that starts them all.
func newFakeMembers(t *testing.T) (all []*fakeMember, serve func()) {
	var servers []*httptest.Server
	var members []*pb.Member
	for id := range uint64(4) {
		p, rpc := &fakeMember{cluster: 7, leader: 1, httpCode: http.StatusOK}, grpc.NewServer()
		pb.RegisterClusterServer(rpc, p)
		pb.RegisterMaintenanceServer(rpc, p)
		pb.RegisterLeaseServer(rpc, p)
		pb.RegisterKVServer(rpc, p)
		musterpb.RegisterQuotaServer(rpc, p)
		s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			if q.ProtoMajor == 2 {
				rpc.ServeHTTP(w, q)
			} else {
				p.serveHTTP(w, q)
			}
		}))
		s.Config.Protocols = new(http.Protocols)
		s.Config.Protocols.SetHTTP1(true)
		s.Config.Protocols.SetUnencryptedHTTP2(true)
		t.Cleanup(s.Close)
		t.Cleanup(rpc.Stop)
		p.url = "http://" + s.Listener.Addr().String()
		p.Member = &pb.Member{ID: id + 1, Name: fmt.Sprint("m", id+1), ClientURLs: []string{p.url}}
		p.metrics = "etcd_network_active_peers{Local=\"9\",Remote=\"1\"} 1\netcd_network_active_peers{Local=\"9\",Remote=\"2\"} 1\n"
		all, servers, members = append(all, p), append(servers, s), append(members, p.Member)
	}
	all[0].metrics += "etcd_network_active_peers{Local=\"1\",Remote=\"3\"} 1\n"
	return all, func() {
		for i, s := range servers {
			all[i].members = []*pb.Member{members[2], members[0], members[1]}
			if i == 3 && all[i].cluster != all[0].cluster { // the doctor may examine either endpoint's cluster
				all[i].members, all[i].leader = members[3:], all[i].ID
			}
			s.Start()
		}
	}
}

func TestDoctorReportsMemberProblems(t *testing.T) {
	slot.Parallel(t)
	refused := status.Error(codes.FailedPrecondition, "it is broken")
	const fullDisk = "muster_disk_free_bytes 1\nmuster_disk_size_bytes 1000\n"
	const slow = 1500 * time.Millisecond
	unreached := func(p []*fakeMember) { p[0].metrics, p[2].statusErr = p[1].metrics, refused }
	var cases sync.WaitGroup // each case waits for scrapeInterval, so they run concurrently
	defer cases.Wait()
	for name, c := range map[string]struct {
		ail      func(p []*fakeMember)
		also     int // if not 0, the index of a fake member to add to --endpoints
		format   string
		findings int
		want     string
	}{
		"healthy":          {want: "All is well: 3 members are serving, m1 is the leader, and the store is at revision 5.\n"},
		"all history kept": {ail: func(p []*fakeMember) { p[1].metrics += "muster_server_auto_compaction{retention=\"0\"} 1\n" }, want: "Automatic compaction is disabled"},
		"auto":             {ail: func(p []*fakeMember) { p[1].metrics += "muster_server_auto_compaction{retention=\"auto\"} 1\n" }, want: "(--auto-compaction-retention auto).\n"},
		"down":             {ail: unreached, also: 2, findings: 1, want: "it is broken).\n  Start it"},
		"starting":         {ail: func(p []*fakeMember) { unreached(p); p[2].starting = "its log" }, findings: 1, want: "m3 is starting: its log."},
		"no client URL":    {ail: func(p []*fakeMember) { unreached(p); p[2].ClientURLs = nil }, findings: 1, want: "the member has not published a client URL"},
		"another's URL":    {ail: func(p []*fakeMember) { p[2].ClientURLs = p[1].ClientURLs }, findings: 1, want: "m2 answers there."},
		"second URL works": {ail: func(p []*fakeMember) {
			p[3].statusErr, p[2].ClientURLs = refused, []string{p[3].url, p[1].url, p[2].url}
		}, want: "All is well"},
		"foreign endpoint":  {ail: func(p []*fakeMember) { p[3].cluster = 8 }, also: 3, findings: 1, want: "is a member of another cluster"},
		"unlisted endpoint": {also: 3, want: "All is well"},
		"dead endpoint":     {ail: func(p []*fakeMember) { p[3].statusErr = refused }, also: 3, findings: 1, want: "it is broken), and it is not the client URL"},
		"starting endpoint": {ail: func(p []*fakeMember) { p[3].statusErr, p[3].starting = refused, "peers" }, also: 3, findings: 1, want: "is starting: peers."},
		"garbled metrics": {ail: func(p []*fakeMember) {
			p[1].metrics += fullDisk + "<html>\n"
		}, want: "incomplete.\nThe metrics of m2"},
		"refused metrics": {ail: func(p []*fakeMember) {
			p[1].metrics, p[1].httpCode = fullDisk, http.StatusForbidden
		}, want: "incomplete.\nThe metrics of m2"},
		"slow when written": {ail: func(p []*fakeMember) { p[0].syncTime = 0.5 }, findings: 1, want: "m1 has a slow disk: a write to its log took 500ms"},
		"clock":             {ail: func(p []*fakeMember) { p[1].clock = time.Hour }, findings: 1, want: "ahead of the others"},
		"sorted by name":    {ail: func(p []*fakeMember) { p[0].metrics += fullDisk; p[2].metrics += fullDisk }, findings: 2, want: "directory.\nThe disk of m3 is full"},
		"link":              {ail: func(p []*fakeMember) { p[0].keyCopy = &linkstate.Cursor{} }, findings: 1, want: "The replica of data centre eu in to has not finished its initial sync."},
		"as fields":         {ail: func(p []*fakeMember) { p[0].metrics += fullDisk }, format: "fields", findings: 1, want: "\"Problem\" : \"The disk of m1 is full"},
		"as JSON":           {format: "json", want: `{"findings":[]}`},
		"slow, with the right time": {ail: func(p []*fakeMember) {
			p[2].httpDelay = 4 * time.Second
		}, want: "All is well"},
		"slow, with the clock behind": {ail: func(p []*fakeMember) {
			p[2].clock = -time.Minute
			p[2].httpDelay = slow
		}, findings: 1, want: "behind the others"},
		"slow, with a broken link": {ail: func(p []*fakeMember) {
			p[0].keyCopy = &linkstate.Cursor{}
			p[0].readDelay = slow
		}, findings: 1, want: "has not finished its initial sync."},
		"slow, with a quota": {ail: func(p []*fakeMember) {
			p[0].quotas = []*musterpb.PrefixQuota{{Prefix: []byte("/app/"), LimitBytes: -1, LimitKeys: 10}}
			p[0].readDelay = slow
		}, want: `The quota on "/app/" is below its limit`},
		"slow, not frozen": {ail: func(p []*fakeMember) {
			unreached(p)
			p[2].httpDelay = slow
		}, findings: 1, want: "it is broken)."},
		"slow and starting": {ail: func(p []*fakeMember) {
			unreached(p)
			p[2].starting = "its log"
			p[2].httpDelay = slow
		}, findings: 1, want: "m3 is starting: its log."},
		"slow starting endpoint": {ail: func(p []*fakeMember) {
			p[3].statusErr = refused
			p[3].starting = "peers"
			p[3].httpDelay = slow
		}, also: 3, findings: 1, want: "is starting: peers."},
		"history": {ail: func(p []*fakeMember) {
			p[1].used = 600
			p[1].metrics += "muster_mvcc_history_bytes 500\nmuster_server_auto_compaction{retention=\"0\"} 1\n"
		}, findings: 1, want: "500 B of history (retention: 0). When the quota is exhausted, writes are refused.\n  Start all members with --auto-compaction-retention auto"},
	} {
		p, serve := newFakeMembers(t)
		if c.format == "" {
			p[0].routes = map[string]string{"problems": "{}"}
		}
		if c.ail != nil {
			c.ail(p)
		}
		serve()
		args := []string{"--endpoints", p[0].url, "--command-timeout=20s", "--dial-timeout=20s", "doctor"}
		if c.also != 0 {
			args[1] += "," + p[c.also].url
		}
		if c.format != "" {
			args = append(args, "-w", c.format)
		}
		cases.Go(func() {
			var out, errOut strings.Builder
			code := execute(t.Context(), args, nil, &out, &errOut)
			findings := strings.Count(out.String(), "\n  ") + strings.Count(out.String(), `"Remedy"`)
			if code != min(c.findings, 1) || findings != c.findings || !strings.Contains(out.String(), c.want) {
				t.Errorf("%s: exit code %d, want %d findings with %q:\n%s%s", name, code, c.findings, c.want, &out, &errOut)
			}
		})
	}
}

func TestDoctorWaitsBrieflyForAnEndpointThatIsCutOff(t *testing.T) {
	slot.Parallel(t)
	p, serve := newFakeMembers(t)
	p[0].leader = 0
	p[0].metrics = "etcd_network_active_peers{Local=\"1\",Remote=\"2\"} 0\n"
	p[1].leader = 2
	p[1].metrics = "etcd_network_active_peers{Local=\"2\",Remote=\"3\"} 1\n"
	p[2].leader = 2
	p[2].metrics = "etcd_network_active_peers{Local=\"3\",Remote=\"2\"} 1\n"
	serve()

	var out strings.Builder
	args := []string{"--endpoints", p[0].url, "--command-timeout=20s", "--dial-timeout=20s", "doctor"}
	if code := execute(t.Context(), args, nil, &out, &out); code != exitError || !strings.Contains(out.String(), "m1") {
		t.Errorf("exit code %d, want a finding about m1:\n%s", code, &out)
	}
	if wait := time.Duration(p[0].quotaWait.Load()); wait > scrapeInterval {
		t.Errorf("the timeout of the quota read is %v, want at most %v", wait, scrapeInterval)
	}
}

func TestDoctorFailsWithoutMemberList(t *testing.T) {
	slot.Parallel(t)
	p, serve := newFakeMembers(t)
	p[0].listErr = status.Error(codes.FailedPrecondition, "it is broken")
	serve()
	var out, errOut strings.Builder
	if code := execute(t.Context(), []string{"--endpoints", p[0].url, "doctor"}, nil, &out, &errOut); code == 0 || out.Len() > 0 || !strings.Contains(errOut.String(), "it is broken") {
		t.Errorf("exit code %d: %s%s", code, &out, &errOut)
	}
}

func TestDoctorInspectsUntrustedCertificates(t *testing.T) {
	slot.Parallel(t)
	s := httptest.NewTLSServer(http.NotFoundHandler())
	defer s.Close()
	got := fetchCertificates(t.Context(), []string{"http://" + s.Listener.Addr().String(), "%", s.URL})
	want := []doctor.Certificate{{URL: s.URL, NotBefore: s.Certificate().NotBefore, NotAfter: s.Certificate().NotAfter}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestVitalsAreReadFromTwoScrapes(t *testing.T) {
	scrape := func(text string) metrics {
		parser := expfmt.NewTextParser(model.LegacyValidation)
		m, err := parser.TextToMetricFamilies(strings.NewReader(text))
		if err != nil {
			t.Fatal(err)
		}
		return m
	}
	before := scrape(syncMetric(10, 100) + "muster_leases_suspect 9\n")
	for name, c := range map[string]struct {
		before, after metrics
		want          *doctor.Vitals
	}{
		"first scrape failed":  {nil, before, nil},
		"second scrape failed": {before, nil, nil},
		"no syncs":             {before, scrape(syncMetric(10, 100)), &doctor.Vitals{}},
		"only the new syncs":   {before, scrape(syncMetric(14, 101)), &doctor.Vitals{Sync: 250 * time.Millisecond}},
		"restarted in between": {before, scrape(syncMetric(2, 1)), &doctor.Vitals{Sync: 500 * time.Millisecond}},
		"gauges": {before, scrape(`etcd_network_active_peers{Local="1",Remote="ff"} 1
etcd_network_active_peers{Local="1",Remote="no id"} 1
muster_server_diverged{Member="1a"} 1
# TYPE muster_disk_free_bytes gauge
muster_disk_free_bytes 5
muster_disk_size_bytes 6
muster_server_feature_level 3
muster_leases_suspect 4
muster_mvcc_history_bytes 7
muster_server_auto_compaction{other="x",retention="auto"} 1
`), &doctor.Vitals{Connected: []uint64{255}, Diverged: []uint64{26}, DiskFree: 5, DiskSize: 6, Level: 3, Suspects: 4, History: 7, Retention: "auto"}},
	} {
		if got := computeVitals(c.before, c.after); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestDoctorReportsWorstProblemOfEachCopy(t *testing.T) {
	now := time.Unix(1800000000, 0)
	for name, c := range map[string]struct {
		linkstate.Cursor
		problem, remedy string
	}{
		"current":           {Cursor: linkstate.Cursor{Heard: now.Add(time.Millisecond - linkstate.StaleAfter)}},
		"never complete":    {linkstate.Cursor{}, "eu has not finished its initial sync", "`muster link eu`"},
		"stale":             {linkstate.Cursor{Heard: now.Add(-linkstate.StaleAfter)}, "eu is stale: there has been no contact with the source for 45s.", "muster ctl dc forget eu"},
		"stale with reason": {linkstate.Cursor{Heard: now.Add(-time.Hour - time.Millisecond), Error: "denied", Replaced: now}, "no contact with the source for 1h0m0s.", "The link reports: denied. Check"},
		"stuck":             {linkstate.Cursor{Heard: now, Error: "denied\x1b"}, "eu has problems", "The link reports: denied"},
		"partial":           {linkstate.Cursor{Heard: now, Skipped: 1, SkipReasons: []string{"k is too large"}}, "eu has problems", "k is too large"},
		"warning":           {linkstate.Cursor{Heard: now, Warnings: []string{"expires soon"}}, "eu has problems", "expires soon"},
		"holding":           {linkstate.Cursor{Heard: now, To: "x/", Replaced: now}, "eu in x/ may contain obsolete entries", "--accept-source"},
	} {
		found := copyFindings([]linkstate.Copy{{DC: "us", Heard: now}, {DC: "eu", Cursor: c.Cursor}}, now)
		if len(found) != min(len(c.problem), 1) {
			t.Errorf("%s: %v", name, found)
		}
		for _, f := range found {
			if !strings.Contains(f.Problem, c.problem) || !strings.Contains(f.Remedy, c.remedy) || strings.Contains(f.Remedy, "\x1b") {
				t.Errorf("%s: %q", name, f)
			}
		}
	}
}
