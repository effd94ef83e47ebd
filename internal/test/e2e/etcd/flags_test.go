package etcd

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// These tests cover etcd's less common flags. docs/reference/etcd-flags.md lists all flags.

func TestSeparateHTTPPortAndWALDirectory(t *testing.T) {
	slot.Parallel(t)
	web, home := harness.FreePort(t), t.TempDir()
	logFile := filepath.Join(home, "log.json")
	m := harness.NewMember(t, "m1", "--listen-client-http-urls=http://"+web,
		"--cors=https://console.example", "--socket-reuse-port",
		"--log-outputs=stderr,"+logFile, "--snapshot-count=10", "--snapshot-catchup-entries=1000")
	plain := m.Args
	m.Args = append(plain, "--wal-dir="+filepath.Join(home, "wal"))
	m.Start(t)
	if !strings.Contains(m.Log(), `"snapshot-catchup-entries":1000`) {
		t.Error("the log does not mention an ignored setting")
	}

	ask := func(address, origin string) (*http.Response, error) {
		req, err := http.NewRequestWithContext(harness.Within(t, harness.WaitTimeout), http.MethodGet,
			"http://"+address+"/version", http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Origin", origin)
		resp, err := http.DefaultClient.Do(req)
		if err == nil {
			resp.Body.Close()
		}
		return resp, err
	}
	for origin, want := range map[string]string{"https://console.example": "https://console.example", "https://other.example": ""} {
		if resp, err := ask(web, origin); err != nil || resp.StatusCode != http.StatusOK || resp.Header.Get("Access-Control-Allow-Origin") != want {
			t.Errorf("from %s: %v, %v", origin, resp, err)
		}
	}
	if resp, err := ask(m.Client, ""); err == nil {
		t.Errorf("the gRPC port answers HTTP/1 requests: %v", resp.Status)
	}

	cl := harness.Connect(t, m.Client)
	for i := range 30 {
		harness.Put(t, cl, fmt.Sprint("k", i), "v")
	}
	if err := m.AwaitLine(harness.Within(t, harness.WaitTimeout), "saved snapshot"); err != nil {
		t.Errorf("--snapshot-count: %v", err)
	}
	if b, err := os.ReadFile(logFile); err != nil || !strings.Contains(string(b), "ready to serve client requests") {
		t.Errorf("the log's file: %q, %v", b, err)
	}

	m.Stop(t)
	m.Args = plain // omit --wal-dir: the data directory records the log's location
	m.Start(t)
	if resp := harness.Get(t, cl, "k29"); len(resp.Kvs) != 1 {
		t.Errorf("after a restart: %v", resp)
	}
	if files, err := os.ReadDir(filepath.Join(home, "wal")); err != nil || len(files) == 0 {
		t.Errorf("no log in --wal-dir: %v, %v", files, err)
	}
}

func TestBootstrapWithDiscoveryToken(t *testing.T) {
	slot.Parallel(t)
	registry := harness.StartCluster(t, 1).Members[0]
	harness.Put(t, harness.Connect(t, registry.Client), "/_etcd/registry/new/_config/size", "3")
	c := &harness.Cluster{}
	for i := range 3 {
		m := harness.NewMember(t, fmt.Sprintf("m%d", i+1), "--discovery-token=new",
			"--discovery-endpoints="+registry.Client)
		c.Members = append(c.Members, m)
		m.Launch(t)
	}
	for _, m := range c.Members {
		m.AwaitReady(t)
	}
	members := harness.Must[*clientv3.MemberListResponse](t)(
		harness.Connect(t, c.Members[0].Client).MemberList(harness.Within(t, harness.WaitTimeout)))
	if len(members.Members) != 3 {
		t.Errorf("%v", members.Members)
	}

	late := harness.NewMember(t, "m4", "--discovery-token=new", "--discovery-endpoints="+registry.Client)
	late.Launch(t)
	state := late.Wait(t, harness.WaitTimeout)
	if state.ExitCode() != 1 || !strings.Contains(late.Log(), "already has all 3 initial members") {
		t.Errorf("a fourth: %v\n%s", state, harness.Tail(late.Log()))
	}

	// A member that already has data can restart although the discovery cluster is down.
	registry.Stop(t)
	c.Members[0].Stop(t)
	c.Members[0].Start(t)
}
