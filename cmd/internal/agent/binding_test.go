package agent

import (
	"context"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// startOtherCluster starts a second cluster and returns its endpoint and a client.
func startOtherCluster(f *fixture) (string, *sdk.Client) {
	cfg := server.Default()
	cfg.DataDir, cfg.UnsafeNoFsync, cfg.Logger = f.path("stranger"), true, slog.New(slog.DiscardHandler)
	cfg.ListenClientURLs, cfg.ListenPeerURLs = []string{"http://127.0.0.1:0"}, []string{"http://127.0.0.1:0"}
	member, err := server.Open(f.ctx, cfg)
	f.ok(err)
	f.Cleanup(func() { f.stop(); member.Close(context.WithoutCancel(f.ctx)) })
	<-member.Ready()
	client, err := sdk.Open(f.ctx, sdk.Config{Endpoints: member.ClientURLs()})
	f.ok(err)
	f.Cleanup(func() { client.Close() })
	return member.ClientURLs()[0], client
}

func countKeys(f *fixture, c *sdk.Client) int64 {
	r, err := c.Get(f.ctx, "", sdk.WithPrefix(), sdk.WithCountOnly())
	f.ok(err)
	return r.Count
}

func TestAgentStaysWithItsClusterUntilAnotherIsAccepted(t *testing.T) {
	f := newFixture(t)
	f.enableAuth() // probes must work without a token
	own := f.endpoint
	wrong, stranger := startOtherCluster(f)
	key, value := registry.Ref{
		NS: "default", Svc: "db", ID: "1",
	}.InstanceKey(), `{"endpoints":[{"addr":"10.0.0.9","port":80}]}`
	f.done(f.root.Put(f.ctx, key, []byte(value)))
	const settings = asHostUser + asDefaultUser + withHTTP + withService
	f.start(settings)
	f.awaitCode("/v1/services/web", "", http.StatusOK)

	f.endpoint = wrong + "," + own
	f.start(settings)
	f.awaitProblem("cluster", "accept-cluster "+wrong)
	f.awaitReady()

	f.stopMember()
	f.start(settings)
	f.awaitProblem("cluster", "does not answer")
	f.awaitProblem("copy", "cannot read from the cluster")
	for _, c := range []*sdk.Client{f.agent.client, f.agent.callers.Client} {
		ctx, cancel := context.WithTimeout(f.ctx, 200*time.Millisecond)
		_, err := c.Put(ctx, "k", nil)
		cancel()
		if err == nil {
			t.Error("a write succeeded without the agent's cluster")
		}
	}
	if n := countKeys(f, stranger); n != 0 {
		t.Errorf("the other cluster has %d keys", n)
	}

	f.wantFailure("not one of the endpoints", "accept-cluster", "127.0.0.1:1")
	f.wantFailure("exactly one", "accept-cluster", f.endpoint)
	f.wantFailure("does not answer", "accept-cluster", own)
	for _, want := range []string{"moved from", "nothing changed"} {
		if out, err := f.command("accept-cluster", wrong); err != nil || !strings.Contains(out, want) {
			t.Errorf("accept-cluster: got %q, %v; want %q", out, err, want)
		}
	}
	f.awaitNoProblem("cluster")
	f.await("the service is registered in the accepted cluster", func() bool { return countKeys(f, stranger) > 0 })
	f.awaitProblem("copy", `"default/db"`)
	f.awaitCode("/v1/services/db", "", http.StatusOK)
}

func TestStatusReportsDamagedFilesAndValues(t *testing.T) {
	f := newFixture(t)
	f.ok(os.Mkdir(f.path("data"), 0o700))
	files := map[string]string{"cluster": bindingFile, "copy": "registry.copy"}
	for _, name := range files {
		f.write("data/"+name, "garbage")
	}
	f.start(withHTTP)
	f.awaitReady()
	for part, name := range files {
		f.awaitProblem(part, name+".unusable")
		f.ok(os.Remove(f.path("data/" + name + ".unusable")))
		f.awaitNoProblem(part)
	}
	for _, id := range []string{"1", "2", "3", "4"} {
		f.done(f.root.Put(f.ctx, registry.Ref{NS: "default", Svc: "web", ID: id}.InstanceKey(), []byte("{")))
	}
	f.awaitProblem("copy", `web/3" and 1 more; correct or delete them`)
	f.done(f.root.Delete(f.ctx, registry.Prefix, sdk.WithPrefix()))
	f.awaitNoProblem("copy")
}

func TestStatusReportsReplicasOfOtherDataCentres(t *testing.T) {
	f := newFixture(t)
	f.ok(os.Mkdir(f.path("data"), 0o700))
	f.write("data/registry.copy.far", "garbage")
	f.done(f.root.Put(f.ctx, linkstate.NameKey, []byte("us")))
	f.start(withHTTP + "max-stale: 1h\n")
	f.awaitProblem("copy", "registry.copy.far.unusable")
	f.ok(os.Remove(f.path("data/registry.copy.far.unusable")))
	setCursor := func(c linkstate.Cursor) { f.done(f.root.Put(f.ctx, linkstate.CursorKey("eu"), c.Encode())) }
	for want, cursor := range map[string]linkstate.Cursor{
		"initial replication from data centre eu is not complete": {},
		"replica of data centre eu is stale":                      {Heard: time.Now().Add(-time.Minute)},
		"more than --max-stale, and is not used":                  {Heard: time.Now().Add(-2 * time.Hour)},
		"no route to host":                                        {Heard: time.Now(), Error: "no route to host"},
	} {
		setCursor(cursor)
		f.awaitProblem("copy", want)
	}
	setCursor(linkstate.Cursor{Heard: time.Now()})
	f.awaitNoProblem("copy")
	f.done(f.root.Put(f.ctx, linkstate.Key("eu", registry.ServiceKey("default", "web")), []byte("{")))
	f.awaitProblem("copy", "values of data centre eu cannot be decoded")

	f.enableAuth()
	f.done(f.auth.RoleAdd(f.ctx, &pb.AuthRoleAddRequest{Name: "local"}))
	f.grant("local", authpb.Permission_READ, registry.Prefix)
	f.done(f.auth.UserGrantRole(f.ctx, &pb.AuthUserGrantRoleRequest{User: "nobody", Role: "local"}))
	f.stop()
	f.ok(os.Remove(f.path("data/registry.copy.far")))
	f.start(withHTTP + "user: nobody\npassword-file: $DIR/nobody.pw\n")
	f.awaitProblem("copy", "read permission for "+linkstate.Prefix)
}
