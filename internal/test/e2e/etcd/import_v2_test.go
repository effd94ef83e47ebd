package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"reflect"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
)

// An oldEtcd is a real etcd 3.4 with its v2 API.
type oldEtcd struct {
	dir, url, peer string
	stop           func()
}

func startOldEtcd(t *testing.T, flags ...string) *oldEtcd {
	e := &oldEtcd{dir: t.TempDir(), url: "http://" + freePort(t), peer: "http://" + freePort(t)}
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
	eventually(t, "etcd serves", func() bool {
		r, err := http.Get(e.url + "/health")
		return err == nil && r.Body.Close() == nil && r.StatusCode == http.StatusOK
	})
}

// importInto stops etcd and imports its directory for m.
func (e *oldEtcd) importInto(t *testing.T, m *Member, flags ...string) result {
	e.stop()
	return runProgram(t, nil, "", muster, append([]string{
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
	q := must[*http.Request](t)(http.NewRequest(words[0], url+"/v2"+words[1], strings.NewReader(words[2])))
	q.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if strings.HasPrefix(words[2], "{") {
		q.Header.Set("Content-Type", "application/json")
	}
	r := must[*http.Response](t)(http.DefaultClient.Do(q))
	defer r.Body.Close()
	var reply struct{ Node listedV2Node }
	json.Unmarshal(must[[]byte](t)(io.ReadAll(r.Body)), &reply) // only the replies for keys have a node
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

func TestImportedV2KeysReadAsInEtcd(t *testing.T) {
	t.Parallel()
	for _, snapshotCount := range []string{"5", "100000"} {
		t.Run("a snapshot after "+snapshotCount, func(t *testing.T) {
			e := startOldEtcd(t, "--snapshot-count", snapshotCount)
			writeV2(t, e.url, "PUT /keys/app/z value=1", "PUT /keys/app/a value=2", "PUT /keys/empty/dir dir=true",
				"PUT /keys/app/z?prevValue=1 value=3", "PUT /keys/app/_hidden value=4", "POST /keys/queue value=a",
				"PUT /keys/session dir=true&ttl=3600", "PUT /keys/session/k value=5", "PUT /keys/only/k ttl=3600")

			// Only the membership changes that etcd accepts count for the names of in-order keys.
			cl, peer := connect(t, e.url), []string{"http://" + freePort(t)}
			added := must[*clientv3.MemberAddResponse](t)(cl.MemberAddAsLearner(t.Context(), peer))
			for _, urls := range [][]string{peer, {"http://" + freePort(t)}} {
				if _, err := cl.MemberAddAsLearner(t.Context(), urls); err == nil {
					t.Fatal("etcd added a second learner")
				}
			}
			must[*clientv3.MemberRemoveResponse](t)(cl.MemberRemove(t.Context(), added.Member.ID))
			writeV2(t, e.url, "POST /keys/queue value=b&ttl=3600", "POST /keys/queue value=c")
			_, last := callV2(t, e.url, "POST /keys/queue value=taken")
			writeV2(t, e.url, "DELETE /keys"+last.Key)

			list := func(url string) []string {
				_, all := callV2(t, url, "GET /keys/?recursive=true&sorted=true")
				_, hidden := callV2(t, url, "GET /keys/app/_hidden")
				return append(all.flatten(), hidden.flatten()...)
			}
			want, m := list(e.url), newMember(t, "m1")
			if r := e.importInto(t, m); r.code != 0 || !strings.Contains(r.stdout, ", 8 v2 keys\n") {
				t.Fatalf("exit code %d, %s%s", r.code, r.stdout, r.stderr)
			}
			m.Start(t)
			cl, url := connect(t, m.Client), "http://"+m.Client
			session := get(t, cl, "/session/").Kvs[0]
			if got := list(url); !reflect.DeepEqual(got, want) {
				t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
			}
			if _, next := callV2(t, url, "POST /keys/queue value=d"); next.Key <= last.Key {
				t.Errorf("the new key %s does not follow %s", next.Key, last.Key)
			}

			// The revision before the first key has no write.
			must[*clientv3.CompactResponse](t)(cl.Compact(t.Context(), get(t, cl, "/app/z").Kvs[0].CreateRevision-1))
			for _, lease := range []int64{session.Lease, get(t, cl, "/only/k").Kvs[0].Lease} {
				must[*clientv3.LeaseRevokeResponse](t)(cl.Revoke(t.Context(), clientv3.LeaseID(lease)))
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
	t.Parallel()
	e, m := startOldEtcd(t), newMember(t, "m1")
	cl := connect(t, e.url)
	put(t, cl, "/app/v3", "old")
	put(t, cl, "kept", "1")
	writeV2(t, e.url, "PUT /keys/app/v2 value=secret",
		`PUT /auth/users/root {"user": "root", "password": "v2"}`, "PUT /auth/enable")
	requireRefusal(t, e.importInto(t, m), 1, "only v2 authentication", "etcdctl auth enable", "--skip-v2")

	e.start(t)
	cl = connect(t, e.url)
	must[*clientv3.AuthUserAddResponse](t)(cl.UserAdd(t.Context(), "root", "v3"))
	must[*clientv3.AuthUserGrantRoleResponse](t)(cl.UserGrantRole(t.Context(), "root", "root"))
	must[*clientv3.AuthEnableResponse](t)(cl.AuthEnable(t.Context()))
	requireRefusal(t, e.importInto(t, m), 1, "top-level folder", "/app", "delete the keys", "--skip-v2")
	r := e.importInto(t, newMember(t, "m1"), "--skip-v2")
	if r.code != 0 || !strings.Contains(r.stderr, "1 v2 key left") {
		t.Errorf("with --skip-v2: exit code %d, %s%s", r.code, r.stdout, r.stderr)
	}

	asRoot := func(endpoint string) *clientv3.Client {
		cl := must[*clientv3.Client](t)(clientv3.New(clientv3.Config{
			Endpoints: []string{endpoint}, Username: "root", Password: "v3", DialTimeout: waitTimeout,
		}))
		t.Cleanup(func() { cl.Close() })
		return cl
	}
	e.start(t)
	must[*clientv3.DeleteResponse](t)(asRoot(e.url).Delete(t.Context(), "/app/v3"))
	if r := e.importInto(t, m); r.code != 0 {
		t.Fatalf("exit code %d, %s%s", r.code, r.stdout, r.stderr)
	}
	m.Start(t)
	if kvs := get(t, asRoot(m.Client), "kept", clientv3.WithRev(3)).Kvs; len(kvs) != 1 {
		t.Errorf("the v3 history has %v", kvs)
	}
	if _, n := callV2(t, "http://root:v3@"+m.Client, "GET /keys/app/v2"); n.Value != "secret" {
		t.Errorf("root reads %+v", n)
	}
	if status, _ := callV2(t, "http://"+m.Client, "GET /keys/app/v2"); status != http.StatusUnauthorized {
		t.Errorf("an anonymous read has status %d", status)
	}
}
