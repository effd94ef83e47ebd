package etcd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"reflect"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// An oldEtcd is a real etcd 3.4 with its v2 API.
type oldEtcd struct {
	dir, url, peer string
	stop           func()
}

func startOldEtcd(t *testing.T, flags ...string) *oldEtcd {
	e := &oldEtcd{dir: t.TempDir(), url: "http://" + harness.FreePort(t), peer: "http://" + harness.FreePort(t)}
	e.start(t, flags...)
	return e
}

func (e *oldEtcd) start(t *testing.T, flags ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), prereq.Installed(t, "debian-etcd"), append(flags,
		"--data-dir", e.dir, "--enable-v2", "--bcrypt-cost=4", "--initial-cluster", "default="+e.peer,
		"--listen-client-urls", e.url, "--advertise-client-urls", e.url,
		"--listen-peer-urls", e.peer, "--initial-advertise-peer-urls", e.peer)...)
	cmd.SysProcAttr = program.WithParent()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	e.stop = func() {
		cmd.Process.Signal(syscall.SIGTERM)
		cmd.Wait()
	}
	t.Cleanup(e.stop)
	harness.Eventually(t, "etcd serves", func() bool {
		r, err := http.Get(e.url + "/health")
		return err == nil && r.Body.Close() == nil && r.StatusCode == http.StatusOK
	})
}

// importInto stops etcd and imports its directory for m.
func (e *oldEtcd) importInto(t *testing.T, m *harness.Member, flags ...string) harness.Result {
	e.stop()
	return harness.RunProgram(t, nil, "", harness.Muster, append([]string{
		"import", e.dir, "--data-dir=" + m.Dir, "--name=m1", "--initial-advertise-peer-urls=http://" + m.Peer,
	}, flags...)...)
}

type listedV2Node struct {
	Key, Value                  string
	Dir                         bool
	Expiration                  time.Time
	CreatedIndex, ModifiedIndex int64
	Nodes                       []*listedV2Node
}

// callV2 sends "METHOD PATH [BODY]" to the v2 API at url, and returns the status and the node.
func callV2(t *testing.T, url, request string) (int, *listedV2Node) {
	t.Helper()
	words := append(strings.SplitN(request, " ", 3), "")
	q := harness.Must[*http.Request](t)(http.NewRequest(words[0], url+"/v2"+words[1], strings.NewReader(words[2])))
	q.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if strings.HasPrefix(words[2], "{") {
		q.Header.Set("Content-Type", "application/json")
	}
	r := harness.Must[*http.Response](t)(http.DefaultClient.Do(q))
	defer r.Body.Close()
	var reply struct{ Node listedV2Node }
	json.Unmarshal(harness.Must[[]byte](t)(io.ReadAll(r.Body)), &reply) // only the replies for keys have a node
	return r.StatusCode, &reply.Node
}

func writeV2(t *testing.T, url string, requests ...string) {
	t.Helper()
	for _, request := range requests {
		if status, _ := callV2(t, url, request); status >= 300 {
			t.Fatalf("%s: status %d", request, status)
		}
	}
}

// flatten lists n and its descendants, with the precision of Muster's expirations.
func (n *listedV2Node) flatten() []string {
	line := fmt.Sprint(n.Key, " ", n.Dir, " ", n.Expiration.UTC().Truncate(time.Second/64))
	if !n.Dir {
		line += fmt.Sprintf(" %q %d %d", n.Value, n.CreatedIndex, n.ModifiedIndex)
	}
	lines := []string{line}
	for _, child := range n.Nodes {
		lines = append(lines, child.flatten()...)
	}
	return lines
}

// nextChange returns a context for a membership change, once etcd will accept one. etcd 3.4 answers a
// change before raft counts it as applied, and never answers a further change that arrives in between.
// A linearizable read needs raft's next step.
func nextChange(t *testing.T, cl *clientv3.Client) context.Context {
	t.Helper()
	harness.Get(t, cl, "any")
	return harness.Within(t, harness.WaitTimeout)
}

func TestImportedV2KeysReadAsInEtcd(t *testing.T) {
	slot.Parallel(t)
	for _, snapshotCount := range []string{"5", "100000"} {
		t.Run("a snapshot after "+snapshotCount, func(t *testing.T) {
			e := startOldEtcd(t, "--snapshot-count", snapshotCount)
			writeV2(t, e.url, "PUT /keys/app/z value=1", "PUT /keys/app/a value=2", "PUT /keys/empty/dir dir=true",
				"PUT /keys/app/z?prevValue=1 value=3", "PUT /keys/app/_hidden value=4", "POST /keys/queue value=a",
				"PUT /keys/session dir=true&ttl=3600", "PUT /keys/session/k value=5", "PUT /keys/only/k ttl=3600")

			// Only the membership changes that etcd accepts count for the names of in-order keys.
			cl, peer := harness.Connect(t, e.url), []string{"http://" + harness.FreePort(t)}
			added := harness.Must[*clientv3.MemberAddResponse](t)(cl.MemberAddAsLearner(nextChange(t, cl), peer))
			for _, urls := range [][]string{peer, {"http://" + harness.FreePort(t)}} {
				if _, err := cl.MemberAddAsLearner(nextChange(t, cl), urls); !errors.As(err, new(rpctypes.EtcdError)) {
					t.Fatalf("a second learner: got %v, want etcd's refusal", err)
				}
			}
			harness.Must[*clientv3.MemberRemoveResponse](t)(cl.MemberRemove(nextChange(t, cl), added.Member.ID))
			writeV2(t, e.url, "POST /keys/queue value=b&ttl=3600", "POST /keys/queue value=c")
			_, last := callV2(t, e.url, "POST /keys/queue value=taken")
			writeV2(t, e.url, "DELETE /keys"+last.Key)

			list := func(url string) []string {
				_, all := callV2(t, url, "GET /keys/?recursive=true&sorted=true")
				_, hidden := callV2(t, url, "GET /keys/app/_hidden")
				return append(all.flatten(), hidden.flatten()...)
			}
			want, m := list(e.url), harness.NewMember(t, "m1")
			if r := e.importInto(t, m); r.Code != 0 || !strings.Contains(r.Stdout, ", 8 v2 keys\n") {
				t.Fatalf("exit code %d, %s%s", r.Code, r.Stdout, r.Stderr)
			}
			m.Start(t)
			cl, url := harness.Connect(t, m.Client), "http://"+m.Client
			session := harness.Get(t, cl, "/session/").Kvs[0]
			if got := list(url); !reflect.DeepEqual(got, want) {
				t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
			}
			if _, next := callV2(t, url, "POST /keys/queue value=d"); next.Key <= last.Key {
				t.Errorf("the new key %s does not follow %s", next.Key, last.Key)
			}

			// The revision before the first key has no write.
			harness.Must[*clientv3.CompactResponse](t)(cl.Compact(t.Context(),
				harness.Get(t, cl, "/app/z").Kvs[0].CreateRevision-1))
			for _, lease := range []int64{session.Lease, harness.Get(t, cl, "/only/k").Kvs[0].Lease} {
				harness.Must[*clientv3.LeaseRevokeResponse](t)(cl.Revoke(t.Context(), clientv3.LeaseID(lease)))
			}
			for key, want := range map[string]int{"/session/k": 404, "/only/k": 404, "/only": 200, "/app/z": 200} {
				if status, _ := callV2(t, url, "GET /keys"+key); status != want {
					t.Errorf("after the TTLs, %s has status %d, want %d", key, status, want)
				}
			}
		})
	}
}

func TestARefusedImportSucceedsAfterItsRemedy(t *testing.T) {
	slot.Parallel(t)
	e, m := startOldEtcd(t), harness.NewMember(t, "m1")
	cl := harness.Connect(t, e.url)
	harness.Put(t, cl, "/app/v3", "old")
	harness.Put(t, cl, "kept", "1")
	writeV2(t, e.url, "PUT /keys/app/v2 value=secret",
		`PUT /auth/users/root {"user": "root", "password": "v2"}`, "PUT /auth/enable")
	harness.RequireRefusal(t, e.importInto(t, m), 1, "only v2 authentication", "etcdctl auth enable", "--skip-v2")

	e.start(t)
	cl = harness.Connect(t, e.url)
	harness.Must[*clientv3.AuthUserAddResponse](t)(cl.UserAdd(t.Context(), "root", "v3"))
	harness.Must[*clientv3.AuthUserGrantRoleResponse](t)(cl.UserGrantRole(t.Context(), "root", "root"))
	harness.Must[*clientv3.AuthEnableResponse](t)(cl.AuthEnable(t.Context()))
	harness.RequireRefusal(t, e.importInto(t, m), 1, "top-level folder", "/app", "delete the keys", "--skip-v2")
	r := e.importInto(t, harness.NewMember(t, "m1"), "--skip-v2")
	if r.Code != 0 || !strings.Contains(r.Stderr, "1 v2 key left") {
		t.Errorf("with --skip-v2: exit code %d, %s%s", r.Code, r.Stdout, r.Stderr)
	}

	asRoot := func(endpoint string) *clientv3.Client {
		cl := harness.Must[*clientv3.Client](t)(clientv3.New(clientv3.Config{
			Endpoints: []string{endpoint}, Username: "root", Password: "v3", DialTimeout: harness.WaitTimeout,
		}))
		t.Cleanup(func() { cl.Close() })
		return cl
	}
	e.start(t)
	harness.Must[*clientv3.DeleteResponse](t)(asRoot(e.url).Delete(t.Context(), "/app/v3"))
	if r := e.importInto(t, m); r.Code != 0 {
		t.Fatalf("exit code %d, %s%s", r.Code, r.Stdout, r.Stderr)
	}
	m.Start(t)
	if kvs := harness.Get(t, asRoot(m.Client), "kept", clientv3.WithRev(3)).Kvs; len(kvs) != 1 {
		t.Errorf("the v3 history has %v", kvs)
	}
	if _, n := callV2(t, "http://root:v3@"+m.Client, "GET /keys/app/v2"); n.Value != "secret" {
		t.Errorf("root reads %+v", n)
	}
	if status, _ := callV2(t, "http://"+m.Client, "GET /keys/app/v2"); status != http.StatusUnauthorized {
		t.Errorf("an anonymous read has status %d", status)
	}
}
