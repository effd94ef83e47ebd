package agent

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// fixture is a real member and an agent, both in the test's process.
type fixture struct {
	*testing.T
	ctx      context.Context
	dir      string
	member   *server.Server
	endpoint string
	root     *sdk.Client
	auth     pb.AuthClient
	agent    *agent // nil while it is stopped
}

func newFixture(t *testing.T) *fixture {
	f := newHostFixture(t)
	f.startMember(server.Default(), "http", sdk.Config{})
	return f
}

// newHostFixture returns a fixture without a member.
func newHostFixture(t *testing.T) *fixture {
	slot.Parallel(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	f := &fixture{T: t, ctx: ctx, dir: t.TempDir()}
	t.Cleanup(func() { f.stop(); f.stopMember() })
	return f
}

func (f *fixture) ok(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) done(_ any, err error) { f.Helper(); f.ok(err) }

func (f *fixture) startMember(cfg server.Config, scheme string, client sdk.Config) {
	cfg.DataDir, cfg.UnsafeNoFsync, cfg.BcryptCost = f.path("member"), true, 4
	cfg.ListenClientURLs, cfg.ListenPeerURLs = []string{scheme + "://127.0.0.1:0"}, []string{"http://127.0.0.1:0"}
	cfg.Logger = slog.New(slog.DiscardHandler)
	var err error
	f.member, err = server.Open(f.ctx, cfg)
	f.ok(err)
	<-f.member.Ready()
	f.endpoint = f.member.ClientURLs()[0]
	client.Endpoints, client.Username, client.Password, client.Timeout = []string{f.endpoint}, "root", "root-1", time.Minute
	f.root, err = sdk.Open(f.ctx, client)
	f.ok(err)
	f.auth = pb.NewAuthClient(f.root.Conn())
}

func (f *fixture) stopMember() {
	if f.member != nil {
		f.root.Close()
		f.member.Close(context.WithoutCancel(f.ctx))
		f.member = nil
	}
}

// enableAuth adds three users: "host" may write /muster/, "guest" may read it, and "nobody" has no
// permissions. The password of user NAME is NAME-1, and is stored in the file NAME.pw.
func (f *fixture) enableAuth() {
	for _, name := range []string{"root", "host", "guest", "nobody"} {
		f.write(name+".pw", name+"-1\n")
		f.done(f.auth.UserAdd(f.ctx, &pb.AuthUserAddRequest{Name: name, Password: name + "-1"}))
		if name != "root" {
			f.done(f.auth.RoleAdd(f.ctx, &pb.AuthRoleAddRequest{Name: name}))
		}
		f.done(f.auth.UserGrantRole(f.ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name}))
	}
	f.grant("host", authpb.Permission_READWRITE, "/muster/")
	f.grant("guest", authpb.Permission_READ, "/muster/")
	f.done(f.auth.AuthEnable(f.ctx, &pb.AuthEnableRequest{}))
}

func (f *fixture) grant(role string, kind authpb.Permission_Type, prefix string) {
	perm := &authpb.Permission{PermType: kind, Key: []byte(prefix), RangeEnd: []byte(sdk.PrefixEnd(prefix))}
	f.done(f.auth.RoleGrantPermission(f.ctx, &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: perm}))
}

func (f *fixture) setPassword(user, password string) {
	f.done(f.auth.UserChangePassword(f.ctx, &pb.AuthUserChangePasswordRequest{Name: user, Password: password}))
}

func (f *fixture) path(name string) string { return filepath.Join(f.dir, name) }

func (f *fixture) write(name, text string) { f.ok(os.WriteFile(f.path(name), []byte(text), 0o600)) }

// Settings for configure. $DIR stands for the fixture's directory.
const (
	asHostUser    = "user: host\npassword-file: $DIR/host.pw\n"
	asDefaultUser = "default-user: guest\ndefault-password-file: $DIR/guest.pw\n"
	withHTTP      = "http-listen: 127.0.0.1:0\n"
	withService   = "node-addr: 10.0.0.1\nservices: [{name: web, ports: {http: 80}}]\n"
)

func (f *fixture) configure(settings string) {
	common := fmt.Sprintf("endpoints: [%q]\ndata-dir: $DIR/data\nnode-name: h1\n", f.endpoint)
	f.write("agent.yaml", strings.ReplaceAll(common+settings, "$DIR", f.dir))
}

func (f *fixture) open() (*agent, error) {
	cfg, err := loadAndValidate(func() (*settings, error) {
		return loadSettings(assignments{"config": {values: []string{f.path("agent.yaml")}}}, func(string) string { return "" })
	})
	if err != nil {
		return nil, err
	}
	return open(f.ctx, cfg, slog.New(slog.DiscardHandler))
}

// start starts the agent, after stopping a running one.
func (f *fixture) start(settings string) {
	f.Helper()
	f.stop()
	f.configure(settings)
	var err error
	f.agent, err = f.open()
	f.ok(err)
}

func (f *fixture) stop() {
	if f.agent != nil {
		if err := f.agent.close(); err != nil {
			f.Error(err)
		}
		f.checkStateFiles(f.agent.cfg.dataDir)
		f.agent = nil
	}
}

// command runs `muster agent ARGS` against the running agent.
func (f *fixture) command(args ...string) (string, error) {
	var out bytes.Buffer
	cmd := Command()
	cmd.SilenceUsage, cmd.SilenceErrors = true, true
	cmd.SetOut(&out)
	cmd.SetArgs(append(args, "--config", f.path("agent.yaml")))
	err := cmd.ExecuteContext(f.ctx)
	return out.String(), err
}

func (f *fixture) status() string {
	out, err := f.command("status")
	f.ok(err)
	return out
}

func (f *fixture) address(flag string) string {
	for _, l := range f.agent.openListeners() {
		if l.Flag == flag {
			return l.Address
		}
	}
	f.Fatalf("no listener for --%s", flag)
	return ""
}

// get sends a GET request for path to the agent's --http-listen address. The credentials are a
// token, NAME:PASSWORD or empty.
func (f *fixture) get(path, credentials string) (code int, body string) {
	q, err := http.NewRequestWithContext(f.ctx, http.MethodGet, "http://"+f.address("http-listen")+path, nil)
	f.ok(err)
	if name, password, basic := strings.Cut(credentials, ":"); basic {
		q.SetBasicAuth(name, password)
	} else if credentials != "" {
		q.Header.Set("Authorization", "Bearer "+credentials)
	}
	q.Close = true
	r, err := http.DefaultClient.Do(q)
	f.ok(err)
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	f.ok(err)
	return r.StatusCode, string(text)
}

func (f *fixture) wantCode(path, credentials string, want int) {
	f.Helper()
	if got, body := f.get(path, credentials); got != want {
		f.Errorf("GET %s as %q: got %d %s; want %d", path, credentials, got, body, want)
	}
}

func (f *fixture) await(what string, done func() bool) {
	f.Helper()
	for !done() {
		select {
		case <-time.After(20 * time.Millisecond):
		case <-f.ctx.Done():
			f.Fatalf("timed out waiting until %s; status: %+v", what, f.agent.partStatuses())
		}
	}
}

func (f *fixture) awaitCode(path, credentials string, want int) {
	f.Helper()
	f.await(fmt.Sprintf("GET %s as %q returns %d", path, credentials, want), func() bool {
		got, _ := f.get(path, credentials)
		return got == want
	})
}

func (f *fixture) awaitReady() {
	f.Helper()
	f.await("the agent is ready", func() bool { _, err := f.command("status", "--ready"); return err == nil })
}

// awaitProblem waits until the status of the named part of the agent lists a problem that contains
// the given text. It also waits until the agent's metrics count a problem for that part.
func (f *fixture) awaitProblem(part, text string) {
	f.Helper()
	f.await(fmt.Sprintf("%s has the problem %q", part, text), func() bool {
		return strings.Contains(f.problems(part), text) && strings.Contains(f.status(), text) && f.gauge("muster_agent_problems", part) > 0
	})
}

func (f *fixture) awaitNoProblem(part string) {
	f.Helper()
	f.await(part+" has no problem", func() bool { return f.problems(part) == "" && f.gauge("muster_agent_problems", part) == 0 })
}

func (f *fixture) problems(part string) (all string) {
	for _, p := range f.agent.partStatuses() {
		if p.Name == part {
			all += strings.Join(p.Problems, "\n")
		}
	}
	return all
}

// gauge returns the value of the series with the given label value, or -1 if there is none.
func (f *fixture) gauge(name, label string) float64 {
	families, err := f.agent.metrics.Gather()
	f.ok(err)
	for _, family := range families {
		for _, m := range family.Metric {
			if family.GetName() == name && (len(m.Label) == 0 || m.Label[0].GetValue() == label) {
				return m.GetGauge().GetValue()
			}
		}
	}
	return -1
}

func (f *fixture) wantUnready() {
	f.Helper()
	f.wantCode("/readyz", "", http.StatusServiceUnavailable)
	f.wantCode("/livez", "", http.StatusOK)
	if _, err := f.command("status", "--ready"); err == nil || f.gauge("muster_agent_ready", "") != 0 {
		f.Errorf("status --ready: %v; muster_agent_ready: %v", err, f.gauge("muster_agent_ready", ""))
	}
}

// wantFailure runs a subcommand that must fail with text in its error.
func (f *fixture) wantFailure(text string, args ...string) {
	f.Helper()
	if out, err := f.command(args...); err == nil || !strings.Contains(err.Error(), text) {
		f.Errorf("%s: got %q, %v; want an error with %q", args, out, err, text)
	}
}

// registry returns all keys and values of the registry.
func (f *fixture) registry() (all string) {
	r, err := f.root.Get(f.ctx, "/muster/", sdk.WithPrefix())
	f.ok(err)
	for _, kv := range r.KVs {
		all += fmt.Sprintf("%s=%s\n", kv.Key, kv.Value)
	}
	return all
}
