package agent

import (
	"fmt"
	"net/http"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/binding"
	"github.com/musterhq/muster/internal/copyfile"
)

func TestAgentWithoutABindingFindsItsClusterInStoredData(t *testing.T) {
	f := newFixture(t)
	own, history := f.endpoint, f.root.History
	wrong, stranger := startStranger(f)
	key := discovery.Ref{NS: "default", Svc: "db", ID: "1"}.InstanceKey()
	f.done(f.root.Put(f.ctx, key, []byte(`{"endpoints":[{"addr":"10.0.0.9","port":80}]}`)))
	lease, err := f.root.Grant(f.ctx, time.Hour)
	f.ok(err)
	f.start(withHTTP)
	f.awaitCode("/v1/services/db", "", http.StatusOK)
	f.stop()
	path := f.path("data/registry.copy")
	head, keys, err := copyfile.ReadAny(path)
	f.ok(err)
	oldHead := head
	oldHead.Identity = binding.Identity{}

	f.endpoint = wrong + "," + own
	for name, store := range map[string]func(){
		"copy":      func() { f.done(copyfile.Write(path, head, slices.Values(keys))) },
		"old copy":  func() { f.done(copyfile.Write(path, oldHead, slices.Values(keys))) },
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
