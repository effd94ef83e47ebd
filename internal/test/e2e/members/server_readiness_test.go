package members

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// probe sends an HTTP request to a member, with a timeout typical of a supervisor.
func probe(t *testing.T, addr, path string) (code int, text string) {
	t.Helper()
	web := &http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	r, err := web.Get("http://" + addr + path)
	if err != nil {
		t.Errorf("%s: %v", path, err)
		return 0, ""
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	if err != nil {
		t.Errorf("%s: %v", path, err)
	}
	return r.StatusCode, string(b)
}

// requireAnswers checks a member that cannot serve yet. The member must respond immediately and
// give the reason.
func requireAnswers(t *testing.T, addr, reason string) {
	t.Helper()
	for path, want := range map[string]struct {
		code int
		says string
	}{
		"/health":  {http.StatusServiceUnavailable, reason},
		"/readyz":  {http.StatusServiceUnavailable, reason},
		"/livez":   {http.StatusOK, "ok"},
		"/version": {http.StatusOK, `"etcdserver":`},
		"/metrics": {http.StatusOK, "etcd_disk_wal_fsync_duration_seconds"},
	} {
		code, text := probe(t, addr, path)
		if code != want.code || !strings.Contains(strings.ToLower(text), reason) && !strings.Contains(text, want.says) {
			t.Errorf("%s: %d %.300q, want %d and %q", path, code, text, want.code, want.says)
		}
	}
}

func TestUnreadyMemberReportsReason(t *testing.T) {
	slot.Parallel(t)
	metrics := harness.FreePort(t)
	first, second := harness.NewMember(t, "m1"), harness.NewMember(t, "m2")
	list := "--join=http://" + first.Peer + ",http://" + second.Peer
	first.Args, second.Args = []string{list, "--listen-metrics-urls=http://" + metrics}, []string{list}
	first.Launch(t)
	harness.Eventually(t, "it looks for its cluster", func() bool {
		return strings.Contains(first.Log(), "looking for the cluster")
	})
	requireAnswers(t, first.Client, "looking for the cluster")
	if code, text := probe(t, metrics, "/health"); code != http.StatusServiceUnavailable || !strings.Contains(text, second.Peer) {
		t.Errorf("on the port for metrics: %d %q", code, text)
	}
	for _, args := range [][]string{{"endpoint", "health"}, {"endpoint", "status"}, {"member", "list"}, {"doctor"}} {
		r := harness.RunProgram(t, nil, "", harness.Muster,
			append([]string{"ctl", "--command-timeout=1s", "--endpoints=" + first.Client}, args...)...)
		if r.Code == 0 || !strings.Contains(r.Stdout+r.Stderr, "is starting") ||
			!strings.Contains(r.Stdout+r.Stderr, second.Peer) {
			t.Errorf("ctl %v: exit code %d, %s%s", args, r.Code, r.Stdout, r.Stderr)
		}
	}
	cl := harness.Connect(t, first.Client)
	put := make(chan error, 1)
	go func() {
		_, err := cl.Put(harness.Within(t, harness.WaitTimeout), "k", "v")
		put <- err
	}()
	second.Start(t) // the waiting client must be served without reconnecting
	first.AwaitReady(t)
	if err := <-put; err != nil {
		t.Errorf("a client that waited: %v", err)
	}

	// Restart with existing data but without a quorum.
	second.Kill()
	first.Kill()
	first.Launch(t)
	harness.Eventually(t, "it has its data", func() bool {
		return strings.Contains(first.Log(), "serving client traffic")
	})
	requireAnswers(t, first.Client, "no leader")
}

func TestALearnerIsReadyAtOnce(t *testing.T) {
	slot.Parallel(t)
	first := harness.NewMember(t, "m1")
	first.Start(t)
	cl := harness.Connect(t, first.Client)
	learner := harness.NewMember(t, "m2")
	learner.Args = []string{"--initial-cluster=m1=http://" + first.Peer + ",m2=http://" + learner.Peer, "--initial-cluster-state=existing"}
	_, err := cl.MemberAddAsLearner(harness.Within(t, harness.WaitTimeout), []string{"http://" + learner.Peer})
	if err != nil {
		t.Fatal(err)
	}
	start := time.Now()
	learner.Start(t)
	if took := time.Since(start); took > 8*time.Second {
		t.Errorf("it took %v", took)
	}
	if _, err := harness.Connect(t, learner.Client).Get(harness.Within(t, harness.WaitTimeout), "k",
		clientv3.WithSerializable()); err != nil {
		t.Error(err)
	}
}
