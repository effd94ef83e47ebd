package agent

import (
	"fmt"
	"net/http"
	"os"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/client/cachefile"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

func TestAgentWithoutABindingFindsItsClusterInStoredData(t *testing.T) {
	f := newFixture(t)
	own, history := f.endpoint, f.root.History
	wrong, stranger := startOtherCluster(f)
	key := registry.Ref{NS: "default", Svc: "db", ID: "1"}.InstanceKey()
	f.done(f.root.Put(f.ctx, key, []byte(`{"endpoints":[{"addr":"10.0.0.9","port":80}]}`)))
	lease, err := f.root.Grant(f.ctx, time.Hour)
	f.ok(err)
	f.start(withHTTP)
	f.awaitCode("/v1/services/db", "", http.StatusOK)
	f.stop()
	path := f.path("data/registry.copy")
	head, keys, err := cachefile.ReadAny(path)
	f.ok(err)
	oldHead := head
	oldHead.Identity = binding.Identity{}

	f.endpoint = wrong + "," + own
	for name, store := range map[string]func(){
		"copy":      func() { f.done(cachefile.Write(path, head, slices.Values(keys))) },
		"old copy":  func() { f.done(cachefile.Write(path, oldHead, slices.Values(keys))) },
		"lease":     func() { f.write("data/lease.json", fmt.Sprintf(`{"history":%q}`, history())) },
		"old lease": func() { f.write("data/lease.json", fmt.Sprintf(`{"lease":"%x"}`, lease.ID)) },
	} {
		f.ok(os.RemoveAll(f.path("data")))
		f.ok(os.Mkdir(f.path("data"), 0o700))
		store()
		f.start(withHTTP)
		f.done(f.agent.client.Put(f.ctx, "k", nil))
		if n := countKeys(f, stranger); n != 0 {
			t.Fatalf("%s: the agent wrote to the other cluster", name)
		}
		f.stop()
	}
}

func TestAgentWithoutABindingFindsItsClusterInItsTopics(t *testing.T) {
	f := newFollowFixture(t)
	own := f.endpoint
	wrong, stranger := startOtherCluster(f)
	key := registry.Ref{NS: "default", Svc: "db", ID: "1"}.InstanceKey()
	f.done(f.root.Put(f.ctx, key, []byte(`{"endpoints":[{"addr":"10.0.0.9","port":80}]}`)))
	f.start(withHTTP + followUsed)
	f.awaitCode("/v1/services/db", "", http.StatusOK)
	f.stop()
	f.ok(os.Remove(f.path("data/" + bindingFile)))
	f.ok(os.RemoveAll(f.path("data/lease.json")))
	expectOwnHistory := func(files string) {
		if got := readStoredData(f.path("data")).identity.History.String(); got != f.root.History() {
			t.Fatalf("%s: the stored data has the history %q; want %q", files, got, f.root.History())
		}
	}
	expectOwnHistory("only topics")
	former, err := historyid.Parse("0123456789abcdef-0123456789abcdef")
	f.ok(err)
	leftover := cachefile.Head{
		Prefix: registry.Prefix, Revision: 1, Time: time.Now().Add(-time.Hour),
		Cluster: 1, History: former,
	}
	f.done(cachefile.Write(f.path("data/"+registryFile), leftover, slices.Values([]sdk.KV{})))
	expectOwnHistory("with an older whole copy of another cluster")

	f.endpoint = wrong + "," + own
	f.start(withHTTP + followUsed)
	f.done(f.agent.client.Put(f.ctx, "k", nil))
	if countKeys(f, stranger) != 0 {
		t.Error("the agent wrote to the other cluster")
	}
}

func TestCompareStoredDataWithACluster(t *testing.T) {
	f := newFixture(t)
	f.done(f.root.Put(f.ctx, "k", []byte("production")))
	r, err := f.root.Get(f.ctx, "k")
	f.ok(err)
	kv, rev := r.KVs[0], r.Header.Revision
	other := kv
	other.Value = []byte("staging")
	check := func(name string, want binding.Evidence, revision int64, sample ...sdk.KV) {
		t.Helper()
		if got := (storedData{revision: revision, sample: sample}).compare(f.ctx, f.root, binding.Plausible); got != want {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
	check("same key", binding.Match, rev, kv)
	check("other value", binding.NoMatch, rev, other)
	check("some keys", binding.Plausible, rev, kv, other)
	check("empty copy", binding.Plausible, rev)
	check("empty copy ahead of the cluster", binding.NoMatch, rev+100)
	f.done(f.root.Put(f.ctx, "k", []byte("changed")))
	check("changed key", binding.Match, rev, kv)
	f.done(pb.NewKVClient(f.root.Conn()).Compact(f.ctx, &pb.CompactionRequest{Revision: rev + 1}))
	check("changed and compacted key", binding.Plausible, rev, kv)
}
