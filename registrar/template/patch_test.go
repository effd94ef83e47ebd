//go:build unix

package template

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
)

func stateFiles(dir string) []string {
	return must.Get(filepath.Glob(filepath.Join(dir, "template-*")))
}

func reopen(dir string) *fileState { return loadState(dir, "out", slog.New(slog.DiscardHandler)) }

func numbered(n int) instance {
	id := fmt.Sprintf("wéb-%05d}", n)
	return instance{Node: id, NodeID: digest([]byte(id))[:36], ID: id, Instance: id, Ports: map[string]int{"http": 80}}
}

func manyInstances(n int) (list []instance) {
	for i := range n {
		list = append(list, numbered(i))
	}
	return list
}

func saveList(t *testing.T, m *fileState, list []instance) {
	t.Helper()
	m.Rendered = true
	m.setResults(results{Lists: map[string][]instance{"service web": list}})
	m.save()
	must.Do(t, m.saveErr)
}

func TestSavedBytesFollowTheChanges(t *testing.T) {
	const instances, changes = 400, 60
	dir, rng := t.TempDir(), rand.New(rand.NewPCG(1, 2))
	m, list := reopen(dir), manyInstances(instances)
	saveList(t, m, list)
	whole := len(must.Get(json.Marshal(m.record)))

	written, bases := 0, map[string]bool{m.base.path(m.base.saved): true}
	for n := range changes {
		switch i := rng.IntN(len(list)); n % 4 {
		case 0:
			list = slices.Delete(list, i, i+1)
		case 1:
			list = slices.Insert(list, i, numbered(instances+n))
		case 2:
			list[i].Status = fmt.Sprint(n)
		case 3:
			list[0], list[i] = list[i], list[0]
		}
		if n == changes/2 {
			list = manyInstances(2 * instances)[instances:] // a deployment
		}
		saveList(t, m, list)

		files := stateFiles(dir)
		for _, name := range files {
			if name == m.file.Path || !bases[name] {
				written, bases[name] = written+int(must.Get(os.Stat(name)).Size()), true
			}
		}
		if got := reopen(dir); !reflect.DeepEqual(got.record, m.record) || len(files) != 2 {
			t.Fatalf("change %d: a crash would leave another state, in %q", n, files)
		}
	}
	if written > changes*whole/10 || len(bases) < 3 {
		t.Errorf("%d changes of a state of %d bytes wrote %d bytes to %d files", changes, whole, written, len(bases))
	}

	saveList(t, m, list[:2])
	if files := stateFiles(dir); len(files) != 1 || len(reopen(dir).Lists["service web"]) != 2 {
		t.Errorf("a small state is in %q", files)
	}
}

func TestALostBaseFileIsReportedOrReplaced(t *testing.T) {
	for name, lose := range map[string]func(string) error{
		"removed":   os.Remove,
		"truncated": func(path string) error { return os.Truncate(path, 1000) },
	} {
		dir := t.TempDir()
		m, list := reopen(dir), manyInstances(200)
		saveList(t, m, list)
		must.Do(t, lose(m.base.path(m.base.saved)))
		saveList(t, m, list)
		if got := reopen(dir); !reflect.DeepEqual(got.record, m.record) {
			t.Errorf("%s: the next save did not repair the state", name)
		}

		must.Do(t, lose(m.base.path(m.base.saved)))
		if got := reopen(dir); got.Rendered || len(got.file.Problems()) != 1 {
			t.Errorf("%s: got rendered %v and the problems %q", name, got.Rendered, got.file.Problems())
		}
	}
}

func TestACrashAfterWritingABaseFileKeepsTheEarlierState(t *testing.T) {
	dir := t.TempDir()
	m := reopen(dir)
	saveList(t, m, manyInstances(200))
	must.Get(m.base.encode(results{Lists: map[string][]instance{"service web": manyInstances(900)[600:]}}))

	got := reopen(dir)
	if !reflect.DeepEqual(got.record, m.record) || len(stateFiles(dir)) != 3 {
		t.Fatalf("got another state, in %q", stateFiles(dir))
	}
	got.save()
	if len(stateFiles(dir)) != 2 {
		t.Errorf("the unused file remains: %q", stateFiles(dir))
	}
}

func TestALargeServiceIsKeptAcrossStopsAndCrashes(t *testing.T) {
	inBubble(t, `{{len (service "web")}}`, func(r *rig) {
		lease := must.Get(r.client.Grant(r.Context(), time.Hour)).ID
		tags := strings.Split(strings.Repeat("a-long-tag,", 63)+"x", ",")
		for i := range 20 {
			r.register("web"+string(rune('a'+i)), lease, up, tags...)
		}
		r.start()
		r.expect("20", "current")
		r.register("weba", lease, registry.StateDraining)
		r.expect("19", "current")
		path := loadState(r.dir, r.file.Dest, nil).file.Path
		if size := must.Get(os.Stat(path)).Size(); size > 1000 {
			r.Errorf("one change wrote a state file of %d bytes", size)
		}

		crashed := map[string][]byte{}
		for _, name := range stateFiles(r.dir) {
			crashed[name] = must.Get(os.ReadFile(name))
		}
		r.stop()

		for i := range 20 {
			r.put(refOf("web"+string(rune('a'+i))).HealthKey(), `{"status":"CRITICAL"}`)
		}
		for _, files := range []map[string][]byte{nil, crashed} {
			r.stop()
			for name, data := range files {
				must.Do(r.T, os.WriteFile(name, data, 0o600))
			}
			must.Do(r.T, os.Remove(r.file.Dest))
			r.start()
			r.expect("19", "kept")
		}
	})
}
