//go:build unix

package template

import (
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/followtest"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/registrytest"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// A rig is a test setup in a synctest bubble: a real member, a catalog, and a renderer with one
// template file.
type rig struct {
	*testing.T
	member   *membertest.Member
	client   *sdk.Client
	reader   *sdk.Client // the renderer's client
	catalog  *catalog.Catalog
	follow   catalog.Scope
	dir      string
	file     File
	host     *registrar.Registrar
	renderer atomic.Pointer[Renderer]
}

func inBubble(t *testing.T, contents string, test func(*rig)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := &rig{T: t, member: followtest.Open(t).Member, dir: t.TempDir()}
		r.client = r.member.Client(t)
		r.reader = r.client
		r.file = File{Contents: contents, Dest: filepath.Join(r.dir, "out")}
		r.openCatalog()
		defer func() { r.catalog.Close() }()
		defer r.stop()
		test(r)
	})
}

// openCatalog closes the current catalog, if any, and opens a new one. The new catalog does not
// follow links yet.
func (r *rig) openCatalog() {
	if r.catalog != nil {
		r.stop()
		r.catalog.Close()
	}
	r.catalog = must.Get(catalog.Open(r.Context(), catalog.Config{
		Client: r.reader, MaxAge: time.Hour, Follow: r.follow,
		OnChange: func(ch catalog.Change) {
			if running := r.renderer.Load(); running != nil {
				running.Changed(ch)
			}
		},
	}))
}

func (r *rig) start() {
	r.stop()
	synctest.Wait()
	r.renderer.Store(must.Get(New(Config{
		Catalog: r.catalog, Client: r.reader, Node: "h1", Registrar: r.host, StateDir: r.dir,
	})))
	must.Get(0, r.renderer.Load().Set(r.Context(), []File{r.file}))
}

func (r *rig) stop() {
	if running := r.renderer.Swap(nil); running != nil {
		running.Close()
	}
}

func (r *rig) put(key, value string) int64 {
	return must.Get(r.client.Put(r.Context(), key, []byte(value))).Header.Revision
}

func refOf(id string) registry.Ref { return registry.Ref{NS: "default", Svc: id[:len(id)-1], ID: id} }

// register stores an instance. The service's name is derived from the ID: "web1" belongs to the
// service "web".
func (r *rig) register(id string, lease int64, state registry.State, tags ...string) {
	key, value := registrytest.Registered(registry.Instance{
		NS: "default", Svc: refOf(id).Svc, ID: id, Node: "h1", State: state, Tags: tags,
		Endpoints: []registry.Endpoint{{Name: "http", Addr: "10.0.0.7", Port: 80}},
	})
	must.Get(r.client.Put(r.Context(), key, value, sdk.WithLease(lease)))
}

func (r *rig) deregister(id string) { must.Get(r.client.Delete(r.Context(), refOf(id).InstanceKey())) }

func (r *rig) lease() int64 { return must.Get(r.client.Grant(r.Context(), 10*time.Second)).ID }

// expect waits three seconds and checks the content of the rendered file. It also checks that the
// renderer's status, formatted as "state: reason", starts with the status argument.
func (r *rig) expect(content, status string) {
	r.Helper()
	<-time.After(3 * time.Second)
	synctest.Wait()
	got, _ := os.ReadFile(r.file.Dest)
	s := r.renderer.Load().Status()[0]
	if string(got) != content || !strings.HasPrefix(s.State+": "+s.Reason, status) {
		r.Fatalf("got %q (%s: %s), want %q (%s)", got, s.State, s.Reason, content, status)
	}
}

const (
	up      = registry.StateUp
	listWeb = `[{{range service "web"}}{{.ID}}{{end}}]`
)

func TestExpiredInstancesAreKeptWhileFileIsUpdated(t *testing.T) {
	inBubble(t, `{{range services}}{{.Name}}[{{range service .Name}}{{.ID}}{{end}}]{{end}}`, func(r *rig) {
		lease := r.lease()
		r.register("web1", lease, up)
		r.register("web2", lease, up)
		r.register("db1", lease, up)
		r.register("db2", 0, up)
		r.start()
		r.expect("db[db1db2]web[web1web2]", "current")
		<-time.After(15 * time.Second)
		r.expect("db[db2]web[web1web2]", "kept: all instances of web expired")
		must.Get(0, r.client.Compact(r.Context(), r.put("other", "")))
		r.start()
		r.deregister("db2")
		r.expect("web[web1web2]", "kept: all instances of web expired")
		r.register("web3", 0, registry.StateStarting)
		r.expect("web[web1web2]", "kept")
		r.register("web3", 0, up)
		r.expect("web[web3]", "current")
	})
}

func TestOnlyDeliberateRemovalEmptiesAList(t *testing.T) {
	for name, c := range map[string]struct {
		end             func(r *rig, lease int64)
		content, status string
	}{
		"deregistered": {func(r *rig, _ int64) { r.deregister("web1") }, "[]", "current"},
		"drained": {func(r *rig, l int64) {
			r.register("web1", l, registry.StateDraining, "v2")
		}, "[]", "current"},
		"retagged": {func(r *rig, l int64) { r.register("web1", l, up, "v3") }, "[]", "current"},
		"shut down": {func(r *rig, l int64) {
			r.register("web1", l, registry.StateDraining, "v2")
			must.Get(0, r.client.Revoke(r.Context(), l))
		}, "[]", "current"},
		"deregistered while the agent was down, after a compaction": {func(r *rig, _ int64) {
			r.stop()
			r.put("other", "")
			must.Get(0, r.client.Compact(r.Context(), r.put("other", "")))
			r.deregister("web1")
			r.start()
		}, "[]", "current"},
		"expired while the agent was down, and a bystander deregistered": {func(r *rig, _ int64) {
			r.stop()
			<-time.After(15 * time.Second)
			r.register("web2", 0, up, "v3")
			r.deregister("web2")
			r.start()
		}, "[web1]", "kept"},
		"failing": {func(r *rig, _ int64) { r.put(refOf("web1").HealthKey(), `{"status":"CRITICAL"}`) }, "[web1]", "kept: all instances of web fail"},
		"expired with on_empty render": {func(r *rig, _ int64) {
			<-time.After(15 * time.Second)
			r.file.OnEmpty = "render"
			must.Get(0, r.renderer.Load().Set(r.Context(), []File{r.file}))
		}, "[]", "current"},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, `[{{range service "v2.web"}}{{.ID}}{{end}}]`, func(r *rig) {
				lease := r.lease()
				r.register("web1", lease, up, "v2")
				r.start()
				r.expect("[web1]", "current")
				c.end(r, lease)
				r.expect(c.content, c.status)
			})
		})
	}
}

func TestFileIsUnchangedWhileInputIsUnknown(t *testing.T) {
	inBubble(t, `{{key "a"}}`+listWeb, func(r *rig) {
		must.Get(0, os.WriteFile(r.file.Dest, []byte("old"), 0o600))
		r.start()
		r.expect("old", `waiting: key "a" does not exist`)
		r.put("a", "1")
		r.expect("old", "kept: none of the template's services")
		r.register("web1", 0, up)
		r.expect("1[web1]", "current")
		if mode := must.Get(os.Stat(r.file.Dest)).Mode(); mode != 0o600 {
			r.Errorf("the mode became %v", mode)
		}
		r.client.Close()
		r.expect("1[web1]", "waiting: the cluster is unreachable")
	})
}

func TestKeysThatNameOtherKeysAreFollowed(t *testing.T) {
	inBubble(t, `{{range service "web"}}{{keyOrDefault .ID "-"}}{{end}}{{key (key "which")}}`, func(r *rig) {
		r.put("which", "a")
		r.put("a", "1")
		r.start()
		r.expect("1", "current")
		must.Get(0, r.client.Compact(r.Context(), r.put("web1", "w")))
		r.register("web1", 0, up)
		r.expect("w1", "current")
		r.put("which", "b")
		r.expect("w1", "waiting")
		r.put("b", "2")
		r.expect("w2", "current")
	})
}

func TestOutputIsCheckedInstalledAndReloadedOnce(t *testing.T) {
	inBubble(t, `{{key "a"}}`, func(r *rig) {
		log := filepath.Join(r.dir, "missing", "log")
		r.file.Check, r.file.Command = Command{"grep", "good", pathMark}, Command{"sh", "-c", `cat "$0" >> "$1"`, pathMark, log}
		r.put("a", "good1")
		r.start()
		r.expect("good1", "failed: the output file was installed, but the template's command failed")
		r.stop()
		must.Get(0, os.Mkdir(filepath.Dir(log), 0o700))
		r.start() // the command that failed before the restart must run again
		r.expect("good1", "current")
		r.put("a", "bad")
		r.expect("good1", "failed: the output failed its check and was not installed: grep: exit status 1")
		r.put("a", "good1")
		r.expect("good1", "current")
		r.put("a", "good2")
		r.put("a", "good3")
		r.expect("good3", "current")
		r.start()
		r.expect("good3", "current")
		got, left := must.Get(os.ReadFile(log)), must.Get(filepath.Glob(r.dir+"/.*"))
		if string(got) != "good1good3" || len(left) > 0 {
			r.Errorf("reloaded %q, left %v", got, left)
		}
	})
}

func TestFunctions(t *testing.T) {
	inBubble(t, "", func(r *rig) {
		r.register("web1", 0, up, "b", "a")
		r.register("web2", 0, registry.StateDraining)
		r.put("app/x", "1")
		r.put("app/sub/y", "2")
		r.put("apple", "3")
		for text, want := range map[string]string{
			`{{range service "WEB@dc1" "any"}}{{.Status}} {{end}}`:                              "passing maintenance ",
			`{{range service "web?ns=default"}}{{hostPort .Address .Ports.http}}{{end}}`:        "10.0.0.7:80",
			`{{range service "web"}}{{.Tags | join ","}} {{.Tags | contains "a"}}{{end}}`:       "a,b true",
			`{{range $tag, $list := service "web" | byTag}}{{$tag}}{{len $list}}{{end}}`:        "a1b1",
			`{{with node}}{{.Node.Node}}{{len .Services}}{{end}} {{len nodes}} {{datacenters}}`: "h12 1 [dc1]",
			`{{range ls "app"}}{{.Key}}={{.Value}}{{end}} {{tree "app/" | explode | toJSON}}`:   `x=1 {"sub":{"y":"2"},"x":"1"}`,
			`{{7 | subtract 2}} {{7 | divide 2}} {{7 | divide 2.0}} {{7 | modulo 4}}`:           "5 3 3.5 3",
		} {
			os.Remove(r.file.Dest)
			r.file.Contents = text
			r.start()
			r.expect(want, "current")
		}
		os.Remove(r.file.Dest)
		for text, want := range map[string]string{
			`{{safeLs "none"}}`: "waiting", `{{service "web@mars"}}`: "waiting", `{{service "web|well"}}`: "failed", `{{1 | divide 0}}`: "failed",
			`{{loop 2000000000}}`: "failed", `{{define "a"}}{{executeTemplate "a"}}{{end}}{{template "a"}}`: "failed",
		} {
			r.file.Contents = "x" + text
			r.start()
			r.expect("", want)
		}
	})
}

func TestAFileGetsItsOwnerAndKeepsIt(t *testing.T) {
	prereq.Root(t) // to change a file's owner
	dest := filepath.Join(t.TempDir(), "out")
	for _, f := range []File{{Contents: "1", Dest: dest, User: "7", Group: "8", Perms: "0640"}, {Contents: "2", Dest: dest}} {
		j := must.Get(prepare(f))
		changed := must.Get(j.install(t.Context(), []byte(f.Contents), func() {}))
		info := must.Get(os.Stat(dest))
		if uid, gid := owner(info); !changed || uid != 7 || gid != 8 || info.Mode() != 0o640 {
			t.Errorf("changed %v, owner %d:%d, mode %v", changed, uid, gid, info.Mode())
		}
	}
}

func TestNodesHaveTheirOwnAddresses(t *testing.T) {
	const listNodes = `{{range nodes}}{{.Node}}={{.Address}} {{end}}{{with node}}self={{.Node.Address}}{{end}}`
	for contents, want := range map[string][3]string{
		`{{range service "web"}}{{.NodeAddress}} {{.Address}}{{end}}`: {"10.0.0.7 10.0.0.7", "10.0.0.1 10.0.0.7", "10.0.0.1 10.0.0.7"},
		listNodes: {"h1=10.0.0.7 self=10.0.0.7", "h1=10.0.0.1 self=10.0.0.1", "h1=10.0.0.1 h2=10.0.0.2 self=10.0.0.1"},
	} {
		t.Run("", func(t *testing.T) {
			inBubble(t, contents, func(r *rig) {
				r.register("web1", 0, up)
				r.start()
				r.expect(want[0], "current")
				r.put(registry.Prefix+"node/h1", `{"v":1,"addr":"10.0.0.1"}`)
				r.expect(want[1], "current")
				r.put(registry.Prefix+"node/h2", `{"v":1,"addr":"10.0.0.2"}`)
				r.expect(want[2], "current")
			})
		})
	}
}

func TestTheOwnNodeIsRightWhateverItsRecordSays(t *testing.T) {
	inBubble(t, `{{with node}}{{.Node.Address}} {{.Node.Meta.rack}}{{end}} {{(node "h1").Node.TaggedAddresses.wan}}`, func(r *rig) {
		node := registrar.NodeConfig{Name: "h1", Addr: "10.0.0.1"}
		node.Locality.Labels = map[string]string{"rack": "r1"}
		r.host = must.Get(registrar.Open(
			r.Context(), registrar.Config{Node: node}, registrar.Options{Store: registrar.NewStore(r.client)},
		))
		defer r.host.Abandon()
		r.start()
		r.expect("10.0.0.1 r1 10.0.0.1", "current")
		r.register("web1", 0, up)
		r.expect("10.0.0.1 r1 10.0.0.1", "current")
		r.put(registry.Prefix+"node/h1", `{"v":1,"addr":"10.0.0.9"}`) // an earlier host with this name
		r.expect("10.0.0.1 r1 10.0.0.1", "current")
	})
}
