package members

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	coltracepb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// collector is a fake OpenTelemetry trace collector.
type collector struct {
	coltracepb.UnimplementedTraceServiceServer
	mu    sync.Mutex // guards spans
	spans []string   // one string per span, with its trace, instance, service, name and attributes
}

func (c *collector) Export(_ context.Context, r *coltracepb.ExportTraceServiceRequest) (*coltracepb.ExportTraceServiceResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, of := range r.ResourceSpans {
		from := ""
		for _, a := range of.Resource.Attributes {
			from += " " + a.Value.GetStringValue()
		}
		for _, scope := range of.ScopeSpans {
			for _, s := range scope.Spans {
				line := hex.EncodeToString(s.TraceId) + from + " " + s.Name
				for _, a := range s.Attributes {
					line += " " + a.Key + "=" + cmp.Or(a.Value.GetStringValue(), fmt.Sprint(a.Value.GetIntValue()))
				}
				c.spans = append(c.spans, line)
			}
		}
	}
	return new(coltracepb.ExportTraceServiceResponse), nil
}

func (c *collector) all() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return strings.Join(c.spans, "\n")
}

func TestACallIsSeenInItsCallersTrace(t *testing.T) {
	slot.Parallel(t)
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	c := &collector{}
	srv := grpc.NewServer()
	coltracepb.RegisterTraceServiceServer(srv, c)
	go func() { _ = srv.Serve(lis) }()
	defer srv.Stop()

	m := harness.NewMember(t, "m1", "--enable-distributed-tracing",
		"--distributed-tracing-address="+lis.Addr().String(),
		"--distributed-tracing-service-name=store", "--distributed-tracing-instance-id=one")
	m.Start(t)
	cl := harness.Connect(t, m.Client)
	parent := func(trace int, sampled string) string { return fmt.Sprintf("00-%032x-%016x-%s", trace, 7, sampled) }
	in := func(trace int, sampled string) context.Context {
		return metadata.AppendToOutgoingContext(harness.Within(t, harness.WaitTimeout),
			"traceparent", parent(trace, sampled))
	}

	harness.Must[*clientv3.PutResponse](t)(cl.Put(in(1, "01"), "k", "secret"))
	harness.Must[*clientv3.GetResponse](t)(cl.Get(in(1, "01"), "k", clientv3.WithPrefix(), clientv3.WithLimit(5)))
	harness.Must[*clientv3.TxnResponse](t)(
		cl.Txn(in(1, "01")).If(clientv3.Compare(clientv3.Version("k"), "=", 1)).Then(clientv3.OpDelete("k")).Commit())
	lease := harness.Must[*clientv3.LeaseGrantResponse](t)(cl.Grant(in(1, "01"), 60))
	harness.Must[*clientv3.LeaseKeepAliveResponse](t)(cl.KeepAliveOnce(in(1, "01"), lease.ID))
	harness.Must[*clientv3.MemberListResponse](t)(cl.MemberList(in(1, "01")))
	ctx, cancel := context.WithCancel(in(1, "01"))
	<-cl.Watch(ctx, "k", clientv3.WithCreatedNotify())
	cancel()
	harness.Must[*clientv3.PutResponse](t)(cl.Put(in(2, "00"), "unwanted", ""))
	harness.Put(t, cl, "unwanted", "")
	q, err := http.NewRequestWithContext(in(1, "01"), http.MethodPost, "http://"+m.Client+"/v3/kv/range", strings.NewReader(`{"key":"anNvbg=="}`))
	if err != nil {
		t.Fatal(err)
	}
	q.Header.Set("traceparent", parent(3, "01"))
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		t.Fatal(err)
	}
	r.Body.Close()

	m.Stop(t) // flushes the remaining spans
	spans := c.all()
	for _, want := range []string{
		"1 one store etcdserverpb.KV/Put ", `1 one store put key=k`,
		"1 one store etcdserverpb.KV/Range ", `1 one store range range_begin=k range_end=l rev=0 limit=5`,
		"1 one store txn compare_len=1", "1 one store lease_grant id=", "1 one store lease_renew id=",
		"1 one store etcdserverpb.Cluster/MemberList ", "1 one store etcdserverpb.Watch/Watch ", `1 one store watch key=k`,
		`3 one store range range_begin=json`,
	} {
		if !strings.Contains(spans, want) {
			t.Errorf("no span %q", want)
		}
	}
	if strings.Contains(spans, "unwanted") || strings.Contains(spans, "secret") {
		t.Error("got unrequested spans, or spans that contain values")
	}
	if t.Failed() {
		t.Log(spans)
	}
}
