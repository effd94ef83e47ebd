package agent

import (
	"io"
	"net/http"
	"os"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
)

// askConsul sends a request to the Consul port, and checks the response's status and contents.
func (f *fixture) askConsul(token, line string, code int, parts ...string) {
	f.Helper()
	words := append(strings.SplitN(line, " ", 3), "")
	q, err := http.NewRequestWithContext(f.ctx, words[0], "http://"+f.address("consul-listen")+"/v1/"+words[1], strings.NewReader(words[2]))
	f.ok(err)
	q.Header.Set("X-Consul-Token", token)
	q.Close = true
	r, err := http.DefaultClient.Do(q)
	f.ok(err)
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	f.ok(err)
	ok := r.StatusCode == code
	for _, part := range parts {
		ok = ok && strings.Contains(string(body), part)
	}
	if !ok {
		f.Errorf("%s: got %d %s, want %d %q", line, r.StatusCode, body, code, parts)
	}
}

func TestNodeDetailsAreRecordedAcrossARestart(t *testing.T) {
	const name, host, guest = "Web1.example.com", "host:host-1", "guest:guest-1"
	f := newFixture(t)
	f.enableAuth()
	f.configure("node-addr: 10.0.0.1\nconsul-listen: 127.0.0.1:0\nnode-meta: ['rack:r7']\nuser: host\npassword-file: $DIR/host.pw\ndrain: {delay: 0s}\n")
	settings, err := os.ReadFile(f.path("agent.yaml"))
	f.ok(err)
	f.write("agent.yaml", strings.Replace(string(settings), "node-name: h1", "node-name: "+name, 1))
	start := func() {
		f.agent, err = f.open()
		f.ok(err)
		f.awaitRecorded()
	}
	key := hostrecord.AddressKey(registry.Label(name))
	stored := func() (value string, rev int64) {
		r, err := f.root.Get(f.ctx, key)
		f.ok(err)
		kv, _ := r.First()
		return string(kv.Value), kv.ModRevision
	}

	start()
	const check = `PUT agent/check/register {"Name":"disk","TTL":"1h","Notes":"n"}`
	f.askConsul(guest, check, 403)
	f.askConsul(host, check, 200)
	f.askConsul(host, "PUT agent/check/warn/disk?note=full", 200)
	f.await("the check is recorded", func() bool { value, _ := stored(); return strings.Contains(value, "full") })
	f.askConsul(guest, "GET health/node/web1.example.com?consistent", 200, `"Node":"`+name+`","CheckID":"disk","Name":"disk","Status":"warning","Notes":"n","Output":"full"`)
	f.askConsul(guest, "GET catalog/nodes", 200, name, `"rack":"r7"`)
	f.askConsul(guest, "GET agent/self", 200, `"NodeName":"`+name, `"rack":"r7"`)

	// The documented permissions suffice.
	const external = `PUT catalog/register {"Node":"rds","Address":"192.0.2.1","Service":{"Service":"db","Port":1}}`
	f.askConsul(guest, external, 403)
	f.askConsul(guest, "PUT agent/maintenance?enable=true", 403)
	for _, prefix := range []string{"node/rds", "inst/default/db/", "health/default/db/", "ovr-node/", "note-node/"} {
		f.grant("guest", authpb.READWRITE, registry.Prefix+prefix)
	}
	f.await("the agent knows the new permissions", func() bool {
		return f.agent.callers.MayWrite(f.agent.callers.WithToken(f.ctx, guest),
			registry.NodeOverrideKey(registry.Label(name))) == nil &&
			f.agent.callers.MayWrite(f.agent.callers.WithToken(f.ctx, guest), hostrecord.AddressKey("rds")) == nil
	})
	f.askConsul(guest, external, 200)
	f.askConsul(guest, "PUT agent/maintenance?enable=true", 200)
	f.askConsul(guest, "PUT agent/maintenance?enable=false", 200)

	f.askConsul(host, `PUT agent/service/register {"Name":"web","Port":80}`, 200)
	f.await("the service is registered", func() bool { return len(f.agent.registrar.Status().Registered) == 1 })
	before, rev := stored()
	f.stop()
	start()
	if after, now := stored(); now != rev {
		t.Errorf("the restart has changed %s to %s", before, after)
	}
	settings, err = os.ReadFile(f.path("agent.yaml"))
	f.ok(err)
	f.write("agent.yaml", strings.Replace(string(settings), "rack:r7", "rack:r8", 1))
	f.done(f.command("reload"))
	f.await("the new metadata is recorded", func() bool { value, _ := stored(); return strings.Contains(value, `"rack":"r8"`) })
	f.done(f.command("drain"))
	f.stop()
	if strings.Contains(f.registry(), key) {
		t.Errorf("the address remains after a drain:\n%s", f.registry())
	}
}

func TestStoredNodeCheckChangesOnlyWithItsStatus(t *testing.T) {
	stored := &hostrecord.Details{Checks: []hostrecord.Check{{ID: "c", Status: "warning", Output: "old"}}}
	for name, test := range map[string]struct {
		state probe.State
		want  string
	}{
		"not probed yet": {probe.State{Status: registry.StatusCritical}, "warning old"},
		"new output":     {probe.State{Status: registry.StatusWarning, Decided: true, Output: "new"}, "warning old"},
		"failed": {
			probe.State{Status: registry.StatusCritical, Decided: true, Output: "500\nbody"}, "critical 500",
		},
		"passed": {
			probe.State{Status: registry.StatusPassing, Last: registry.StatusPassing, Decided: true, Output: "200"},
			"passing ",
		},
	} {
		facts := nodeFacts{
			checks: []registrar.NodeCheck{
				{ID: "c", Kind: registry.CheckHTTP, State: test.state},
			},
		}
		if c := facts.details(stored).Checks[0]; c.Status+" "+c.Output != test.want {
			t.Errorf("%s: got %+v, want %s", name, c, test.want)
		}
	}
}
