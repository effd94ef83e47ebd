package long

import (
	"flag"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	usage "github.com/musterhq/muster/internal/load/process"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
)

var etcdForProxy = flag.String("grpc-proxy", "", "path of an etcd whose grpc-proxy the agent is measured against")

func TestEtcdEndpointCosts(t *testing.T) {
	if *etcdForProxy == "" {
		t.Skip("run with make bench-proxy")
	}
	member := harness.StartCluster(t, 1, "--unsafe-no-fsync").Members[0]
	ours, theirs := harness.FreePort(t), harness.FreePort(t)
	agent := harness.StartEndpoint(t, "agent", "--data-dir", t.TempDir(), "--endpoints",
		member.Client, "--etcd-listen", ours)
	etcd := harness.Start(t, program.NewOutput(), t.TempDir(), nil, *etcdForProxy, "grpc-proxy", "start", "--endpoints",
		member.Client, "--listen-addr", theirs)
	etcd.Await(t, harness.WaitTimeout, "started gRPC proxy")
	for _, callers := range []int{1, 64} {
		const rounds = 5
		var a, e []time.Duration
		for range rounds {
			a, e = append(a, proxyTimePerPut(t, agent, ours, callers)), append(e, proxyTimePerPut(t, etcd, theirs, callers))
		}
		slices.Sort(a)
		slices.Sort(e)
		t.Logf("processor time a put with %d callers, median of %d: agent %v, etcd grpc-proxy %v", callers, rounds, a[rounds/2], e[rounds/2])
		if a[rounds/2] > e[rounds/2] {
			t.Error("the agent uses more CPU time than etcd grpc-proxy")
		}
	}
	etcd.Kill()

	var watches []clientv3.WatchChan
	for range 1000 {
		w := harness.Connect(t, ours).Watch(t.Context(), "watched/", clientv3.WithPrefix(),
			clientv3.WithCreatedNotify())
		<-w
		watches = append(watches, w)
	}
	harness.Put(t, harness.Connect(t, member.Client), "watched/k", "v")
	for _, w := range watches {
		if got := <-w; len(got.Events) != 1 {
			t.Fatalf("a client got %v", got)
		}
	}
	metrics := harness.Must[[]byte](t)(
		io.ReadAll(harness.Must[*http.Response](t)(http.Get("http://" + member.Client + "/metrics")).Body))
	n := string(regexp.MustCompile(`(?m)^etcd_debugging_mvcc_watcher_total (.*)`).FindSubmatch(metrics)[1])
	memory := harness.Must[usage.Memory](t)(usage.MemoryOf(agent.Cmd.Process.Pid))
	t.Logf("1000 clients with a connection each watch one prefix: %s watch at the member; agent %d MiB resident", n, memory.Resident>>20)
	if n != "1" {
		t.Error("want one watch")
	}
}

func proxyTimePerPut(t *testing.T, proxy *harness.Process, address string, callers int) time.Duration {
	const puts = 3200
	cl, value := harness.Connect(t, address), strings.Repeat("v", 256)
	harness.Put(t, cl, "warm", value)
	used := func() time.Duration { return harness.Must[time.Duration](t)(usage.CPU(proxy.Cmd.Process.Pid)) }
	before := used()
	var all errgroup.Group
	for caller := range callers {
		all.Go(func() (err error) {
			for i := 0; i < puts/callers && err == nil; i++ {
				_, err = cl.Put(t.Context(), fmt.Sprint("k/", caller, "/", i), value)
			}
			return err
		})
	}
	if err := all.Wait(); err != nil {
		t.Fatal(err)
	}
	return (used() - before) / puts
}
