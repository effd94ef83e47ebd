package members

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// An incident is a test case in which real processes, connected to one member, cause a problem. The
// test then asks another member to explain the problem.
type incident struct {
	*testing.T
	through, asked *harness.Member
}

func (i incident) ctl(args ...string) string {
	i.Helper()
	r := harness.RunProgram(i.T, nil, "", harness.Muster,
		append([]string{"ctl", "--command-timeout=30s", "--endpoints=" + i.through.Client}, args...)...)
	if r.Code != 0 {
		i.Fatalf("ctl %v: %s", args, r.Stderr)
	}
	return strings.TrimSpace(r.Stdout)
}

func (i incident) background(args ...string) *harness.Process {
	return harness.Start(i.T, program.NewOutput(), i.TempDir(),
		[]string{"MUSTER_ENDPOINTS=" + i.through.Client}, harness.Muster, args...)
}

func (i incident) http(m *harness.Member, method, path, body string) string {
	i.Helper()
	q, _ := http.NewRequestWithContext(i.Context(), method, m.URL(m.Client)+path, strings.NewReader(body))
	q.Close = true
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		i.Fatal(err)
	}
	defer r.Body.Close()
	answer, _ := io.ReadAll(r.Body)
	return string(answer)
}

func (i incident) register(service string) {
	i.http(i.through, http.MethodPut, "/v1/services/"+service+"/instances/one", `{"node":"`+service+`-host","ttl":600,"endpoints":[{"addr":"192.0.2.1","port":80}]}`)
}

// await calls the function look until its result matches the pattern want. In the pattern, "…" is a
// wildcard.
func (i incident) await(want string, look func() string) string {
	i.Helper()
	pattern := regexp.MustCompile("(?s)" + strings.ReplaceAll(regexp.QuoteMeta(want), "…", ".*"))
	for deadline := time.Now().Add(harness.WaitTimeout); ; time.Sleep(300 * time.Millisecond) {
		if got := look(); pattern.MatchString(got) {
			return got
		} else if time.Now().After(deadline) {
			i.Fatalf("want %s\ngot:\n%s", want, got)
		}
	}
}

func (i incident) says(command, want string) {
	i.Helper()
	i.Logf("$ muster ctl %s\n%s", command, i.await(want, func() string { return incident{T: i.T, through: i.asked}.ctl(strings.Fields(command)...) }))
}

func (i incident) answers(route, want string) {
	i.Helper()
	i.await(want, func() string { return i.http(i.asked, http.MethodGet, "/v1/inspect/"+route, "") })
}

// hold starts a process that holds a lock.
func (i incident) hold(name, ttl string) *harness.Process {
	p := i.background("ctl", "lock", name, "--ttl="+ttl)
	i.answers("explain/lock?name="+name, "lock.acquired…127.0.0.1")
	return p
}

// In the expected output of these cases, text before the word "Timeline" must appear in the summary
// at the top of the explanation.
var incidents = map[string]func(incident){
	"a failing check": func(i incident) {
		var broken atomic.Bool
		app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if broken.Load() {
				http.Error(w, "no database", http.StatusInternalServerError)
			}
		}))
		defer app.Close()
		i.background("registrar", "run", "--name=shop", "--id=one", "--addr=127.0.0.1", fmt.Sprint("--port=http=", app.Listener.Addr().(*net.TCPAddr).Port),
			"--check=http:/", "--check-interval=1s", "--fall=1")
		i.answers("dns?service=shop", `A\t127.0.0.1`)
		broken.Store(true)
		i.says("explain service shop", "one gets no traffic: it is CRITICAL.…of one failed:…500…Timeline…Gone from DNS and traffic: one.")
	},
	"a killed agent": func(i incident) {
		file := filepath.Join(i.TempDir(), "agent.yaml")
		os.WriteFile(file, []byte("services: [{name: cart, addr: 192.0.2.1, ports: {http: 80}}]"), 0o600)
		agent := i.background("agent", "--config="+file, "--data-dir=.", "--lease-ttl=4s")
		i.answers("explain/service?name=cart", "note.dns_in")
		agent.Kill()
		i.says("explain service cart", "is no longer registered.…lease expired: the agent or program that registered it died…Timeline…Gone from DNS")
	},
	"a clean shutdown": func(i incident) {
		p := i.background("registrar", "run", "--name=batch", "--id=one", "--addr=192.0.2.1", "--port=http=80", "--drain-delay=100ms")
		i.answers("explain/service?name=batch", "note.dns_in")
		p.Signal(i.T, syscall.SIGTERM)
		i.says("explain service batch", "one was deregistered.…Timeline…announced that it is shutting down")
	},
	"a drained node": func(i incident) {
		i.register("mail")
		i.ctl("node", "drain", "mail-host", "--by=ann", "--reason=new kernel")
		i.says("explain service mail", "it is DRAINING.…ann drained the node mail-host…new kernel…Timeline…registered at…by 127.0.0.1]…drained…Gone from DNS")
	},
	"a deregistration by hand": func(i incident) {
		i.register("old")
		i.ctl("service", "deregister", "old/one", "--by=bob", "--reason=retired")
		i.says("explain service old/one", "bob deregistered one by hand.…retired…Timeline")
	},
	"two programs with one id": func(i incident) {
		i.register("twin")
		i.register("twin")
		i.says("explain service twin", "another program uses the same id")
	},
	"a stolen lock": func(i incident) {
		i.hold("deploy", "60")
		key := i.ctl("get", "deploy/", "--prefix", "--keys-only")
		i.background("ctl", "lock", "deploy", "--ttl=60")
		i.answers("locks?prefix=deploy", `"waiter_count":1`)
		i.ctl("del", key)
		i.says("explain lock deploy", "deploy is held by 127.0.0.1:…another client connection deleted its key…by 127.0.0.1:…Timeline…began to wait…lost…acquired")
	},
	"a lock with a trailing slash": func(i incident) {
		i.hold("slash/", "60")
		i.background("ctl", "lock", "slash", "--ttl=60")
		i.answers("locks?prefix=slash", `"count":1,…"holder_count":1,"waiter_count":1`)
		i.says("explain lock slash", "slash is held by 127.0.0.1:")
		i.says("explain lock slash/", "slash is held by 127.0.0.1:")
	},
	"a released lock": func(i incident) {
		i.ctl("lock", "tidy", "--ttl=60", "--", "true")
		i.says("explain lock tidy", "tidy is free.…released the lock…Timeline")
	},
	"a lock deleted through the proxy that holds it": func(i incident) {
		socket := "unix://" + filepath.Join(i.TempDir(), "s")
		i.background("grpc-proxy", "start", "--listen-addr="+socket, "--endpoints="+i.through.Client)
		proxied := incident{i.T, &harness.Member{}, &harness.Member{}}
		proxied.through.Client, proxied.asked.Client = socket, socket
		i.await("OK", func() string {
			return harness.RunProgram(i.T, nil, "", harness.Muster, "ctl", "--endpoints="+socket,
				"put", "proxied", "v").Stdout
		})
		proxied.background("ctl", "lock", "shared", "--ttl=60")
		proxied.says("explain lock shared", "shared is held")
		proxied.ctl("del", "shared/", "--prefix")
		proxied.says("explain lock shared", "no longer holds the lock…cannot tell…Timeline")
		proxied.says("top --interval=1s", "CLIENT…127.0.0.1")
	},
	"a frozen holder": func(i incident) {
		i.hold("cron", "4").Signal(i.T, syscall.SIGSTOP)
		i.says("explain lock cron", "cron is free.…its lease expired: the process died, hung…Timeline")
	},
	"a service deleted by mistake": func(i incident) {
		i.ctl("put", "/muster/v1/inst/default/erased/e1", `{"endpoints":[{"addr":"10.0.0.1","port":80}]}`)
		i.ctl("del", "/muster/v1/inst/default/erased/", "--prefix")
		i.says("explain service erased", "deleted the key of e1 without deregistering it")
	},
	"a holder's lease revoked": func(i incident) {
		i.hold("sync", "60")
		i.ctl("lease", "revoke", path.Base(i.ctl("get", "sync/", "--prefix", "--keys-only")))
		i.says("explain lock sync", "another client connection revoked its lease…Timeline")
	},
	"an unlock over another HTTP connection is no theft": func(i incident) {
		i.http(i.through, http.MethodPost, "/v3/lease/grant", `{"ID":7,"TTL":600}`)
		// "am9i" is "job" in base64
		i.http(i.through, http.MethodPost, "/v3/lock/lock", `{"name":"am9i","lease":7}`)
		// the key is "job/7" in base64
		i.http(i.through, http.MethodPost, "/v3/lock/unlock", `{"key":"am9iLzc="}`)
		i.says("explain lock job", "job/7 no longer holds the lock…by 127.0.0.1]…Timeline")
	},
	"an overwritten key": func(i incident) {
		i.ctl("put", "/app/mode", "safe")
		between := time.Now().Format(time.RFC3339Nano)
		i.ctl("put", "/app/mode", "fast\x1b[2J")
		i.says("explain key /app/mode", `overwritten: "safe" became "fast\x1b[2J".…by 127.0.0.1:…Timeline…- safe…+ fast\x1b[2J`)
		i.says("explain key /app/mode --at "+between, `As of revision…holds "safe"`)
	},
	"an expired lease": func(i incident) {
		lease := strings.Fields(i.ctl("lease", "grant", "5"))[1]
		i.ctl("put", "/app/session", "x", "--lease="+lease)
		i.says("explain key /app/session", "no longer exists.…its lease "+lease+" expired…Timeline")
	},
	"a busy client": func(i incident) {
		i.background("ctl", "watch", "/busy/", "--prefix")
		i.await(`"clients":[{"name":"127.0.0.1"…"prefixes"…"/busy/x/"`, func() string {
			i.http(i.through, http.MethodPut, "/v2/keys/busy/x/k?value=v", "")
			return i.http(i.asked, http.MethodGet, "/v1/inspect/top", "")
		})
		i.says("top --interval=1s --sort=watches", "CLIENT…127.0.0.1…PREFIX… 1  /busy/")
	},
}

func TestExplainNamesTheCauseOfAnIncident(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 3, "--election-timeout=2000")
	done := make(chan bool)
	// The subtests mostly wait, so run them all at once regardless of the number of processors.
	for name, stage := range incidents {
		go func() { done <- t.Run(name, func(t *testing.T) { stage(incident{t, c.Members[0], c.Members[1]}) }) }()
	}
	for range incidents {
		<-done
	}
}

func TestExplainReportsMemberDowntime(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 3, "--election-timeout=1000")
	m1, m2, m3 := c.Members[0], c.Members[1], c.Members[2]
	i := incident{t, m3, m1}
	i.answers("overview", `"missing":[]`)
	incident{t, m2, m1}.ctl("put", "k", "v")
	incident{t, m2, m1}.ctl("put", "k", "w") // only the journal has the author of an overwritten value
	holder := i.hold("job", "4")
	m3.Stop(t)
	i.says("explain lock job", "lease expired…had used member m3, which was unreachable…Timeline…Member m3 stopped answering…Limits…Member m3 did not answer")
	i.answers("overview", "trouble.down…m3 is down…remedy.down")
	i.answers("top", "missing.unreachable")
	holder.Kill()

	// Without its saved journal, m3 must query its peers.
	saved, _ := filepath.Glob(filepath.Join(m3.Dir, "checkpoints", "*.journal"))
	for _, file := range saved {
		if err := os.Remove(file); err != nil {
			t.Fatal(err)
		}
	}
	m3.Start(t)
	incident{t, m3, m3}.says("explain key k", "was created…by 127.0.0.1:")
	m1.Stop(t)
	m2.Stop(t)
	i.asked = m3
	i.says("explain key k", "(time unknown)…The journal does not have revision 2…m1 did not answer…cannot reach a quorum")
	i.answers("overview", "trouble.no_quorum")
	i.answers("revision?at=1h", "refused.time")
}

func TestExplainAndTopNameUsersOverTLS(t *testing.T) {
	slot.Parallel(t)
	m := harness.NewMember(t, "m", "--auto-tls", "--bcrypt-cost=4")
	m.Args = append(m.Args, "--listen-client-urls=https://"+m.Client, "--advertise-client-urls=https://"+m.Client)
	m.Start(t)
	i := incident{t, m, m}
	const secure, root = "--insecure-skip-tls-verify ", "--insecure-skip-tls-verify --user=root:secret "
	for _, command := range []string{"user add root:secret", "user grant-role root root", "auth enable", "--user=root:secret put k v"} {
		i.ctl(strings.Fields(secure + command)...)
	}
	i.background(strings.Fields("ctl " + root + "watch k")...)
	i.says(root+"explain key k", "by root@127.0.0.1:")
	i.says(root+"top --interval=1s", " 1  root")
}
