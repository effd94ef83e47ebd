package catalog

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

// replaceableCluster holds a cluster and a catalog that watches it. The test can replace the
// cluster with a new one at the same address.
type replaceableCluster struct {
	t       *testing.T
	network membertest.Network
	writer  *sdk.Client
	file    string
	catalog *Catalog
	changed chan []ServiceName
}

func newReplaceableCluster(t *testing.T, file string) *replaceableCluster {
	t.Helper()
	h := &replaceableCluster{t: t, file: file}
	h.replace()
	h.restart()
	return h
}

// replace replaces the cluster with a newly bootstrapped one that holds the given instances. Each
// instance is written as "service/id".
func (h *replaceableCluster) replace(instances ...string) {
	m := membertest.Open(h.t)
	h.writer = m.Client(h.t)
	h.register(instances...)
	h.network.Set("a:1", m)
	h.pass(5 * time.Second)
}

func (h *replaceableCluster) restart() {
	if h.catalog != nil {
		h.catalog.Close()
	}
	client, err := sdk.Open(h.t.Context(), sdk.Config{Endpoints: []string{"a:1"}, Dial: h.network.Dial})
	if err != nil {
		h.t.Fatal(err)
	}
	changed := make(chan []ServiceName, 100)
	c, err := Open(h.t.Context(), Config{Client: client, File: h.file, OnChange: func(ch Change) { changed <- ch.Services }})
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { c.Close(); client.Close() })
	h.catalog, h.changed = c, changed
	synctest.Wait()
}

func (h *replaceableCluster) pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (h *replaceableCluster) put(key, value string) {
	if _, err := h.writer.Put(h.t.Context(), key, []byte(value)); err != nil {
		h.t.Fatal(err)
	}
	synctest.Wait()
}

func (h *replaceableCluster) register(instances ...string) {
	for _, name := range instances {
		svc, id, _ := strings.Cut(name, "/")
		h.put(inst("default", svc, id, "h1"))
	}
}

// The method want compares all instances in the catalog with the expected text. In that text, "*"
// marks a retained instance and "!" marks one that gets no traffic.
func (h *replaceableCluster) want(when, want string) {
	h.t.Helper()
	var got []string
	for v := range h.catalog.Snapshot().Services("") {
		for _, i := range v.Instances {
			name := v.Name + "/" + i.Instance.ID
			if !v.RetainedSince.IsZero() {
				name += "*"
			}
			if !i.Serving {
				name += "!"
			}
			got = append(got, name)
		}
	}
	if strings.Join(got, " ") != want {
		h.t.Errorf("%s: got %q, want %q", when, got, want)
	}
}

func defaultRef(svc, id string) registry.Ref { return registry.Ref{NS: "default", Svc: svc, ID: id} }

func TestServicesOfReplacedClusterAreRetainedUntilRegistered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newReplaceableCluster(t, "")
		critical, drain := registry.Health{
			Status: registry.StatusCritical,
		}, registry.Override{Admin: registry.AdminDrain}
		h.register("api/1", "db/1", "web/1", "web/drained", "web/failed")
		h.put(defaultRef("web", "failed").HealthKey(), string(critical.Encode()))
		h.put(defaultRef("web", "drained").OverrideKey(), string(drain.Encode()))
		first := h.catalog.Snapshot().History()

		h.replace("api/2")
		h.want("after the bootstrap", "api/2 db/1* web/1* web/failed*!")
		if got := h.catalog.Snapshot().History(); got == first || got != h.writer.History() || h.catalog.Staleness() != 0 {
			t.Errorf("history %q after %q, stale for %v", got, first, h.catalog.Staleness())
		}
		h.put(defaultRef("db", "1").OverrideKey(), string(drain.Encode()))
		h.put(defaultRef("web", "1").HealthKey(), string(critical.Encode()))
		h.want("after a drain in the new history", "api/2 db/1*! web/1* web/failed*!")
		h.register("web/failed", "web/drained", "web/1")
		h.want("after the registration", "api/2 db/1*! web/1! web/drained web/failed")
		if _, err := h.writer.Delete(t.Context(), defaultRef("web", "").InstanceKey(), sdk.WithPrefix()); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		h.want("after a deregistration", "api/2 db/1*!")
	})
}

func TestRetentionEndsAfterTenMinutesWhateverHappens(t *testing.T) {
	file := filepath.Join(t.TempDir(), "registry")
	synctest.Test(t, func(t *testing.T) {
		h := newReplaceableCluster(t, file)
		h.register("web/1")
		h.catalog.Close()
		h.replace("api/1")
		h.restart()
		h.want("after a restart from the old history's file", "api/1 web/1*")
		end := time.Now().Add(maxRetention)

		h.pass(3 * time.Minute)
		h.restart()
		h.want("after a restart during the retention", "api/1 web/1*")
		h.replace()
		h.want("after a second bootstrap", "api/1* web/1*")

		h.network.Set("a:1", nil)
		h.pass(time.Until(end) - time.Second)
		h.want("just before the end", "api/1* web/1*")
		for len(h.changed) > 0 {
			<-h.changed
		}
		h.pass(time.Second)
		h.want("at the end", "api/1*")
		if len(h.changed) != 1 || !slices.Equal(<-h.changed, []ServiceName{{"default", "web"}}) {
			t.Error("OnChange did not report the end of the retention")
		}
		h.pass(4 * time.Minute)
		h.want("at the end of the second", "")
		if _, err := os.Stat(file + retainedSuffix); err == nil {
			t.Error("the file of retained instances is left behind")
		}
	})
}

func TestDamagedFileOfRetainedInstancesIsIgnored(t *testing.T) {
	file := filepath.Join(t.TempDir(), "registry")
	synctest.Test(t, func(t *testing.T) {
		h := newReplaceableCluster(t, file)
		h.register("web/1")
		h.replace("api/1")
		h.catalog.Close()
		if err := os.Truncate(file+retainedSuffix, 20); err != nil {
			t.Fatal(err)
		}
		h.restart()
		h.want("after the restart", "api/1")
		if err := h.catalog.FileError(); err == nil || !strings.Contains(err.Error(), retainedSuffix+".damaged") {
			t.Errorf("FileError() = %v", err)
		}
	})
}

func TestUndecodableKeysAreListedUntilCorrected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newReplaceableCluster(t, "")
		key := defaultRef("web", "1").InstanceKey()
		h.put(key, "{")
		if got := h.catalog.Snapshot().Undecodable(); !slices.Equal(got, []string{key}) {
			t.Errorf("got %q", got)
		}
		h.register("web/1")
		if got := h.catalog.Snapshot().Undecodable(); len(got) != 0 {
			t.Errorf("after the correction: %q", got)
		}
	})
}

// The catalog must compare the contents of two listings even if their revisions are equal. It
// cannot rely on the history ID, because etcd and replicas of remote data centres provide none.
func TestListingWithTheSameRevisionsAndOtherContentIsAChange(t *testing.T) {
	c := newCatalog(Config{})
	m := newMirror(c)
	for _, node := range []string{"h1", "h2"} {
		key, value := inst("default", "web", "1", node)
		m.Begin(true)
		m.Apply(sdk.Event{KV: sdk.KV{Key: key, Value: []byte(value), ModRevision: 2}})
		m.Commit(2)
		if got := c.Snapshot().Instance("", "web", "1").Instance.Node; got != node {
			t.Errorf("the instance is on %s, want %s", got, node)
		}
	}
}
