package ecosystem

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// kinds maps object kinds to API paths. Two are built in, and the test defines the third.
var kinds = map[string]string{
	"ConfigMap": "/api/v1/namespaces/default/configmaps",
	"Lease":     "/apis/coordination.k8s.io/v1/namespaces/default/leases",
	"Tree":      "/apis/example.com/v1/namespaces/default/trees",
}

var versions = map[string]string{"ConfigMap": "v1", "Lease": "coordination.k8s.io/v1", "Tree": "example.com/v1"}

const trees = `{"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "trees.example.com"}, "spec": {
  "group": "example.com", "scope": "Namespaced", "names": {"plural": "trees", "singular": "tree", "kind": "Tree"},
  "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]}}`

// An unmodified Kubernetes API server uses three members over TLS as its etcd. The members restart
// in turn while objects are written, listed and watched. No object may be lost, no watch may miss a
// change, and lists must come from the watch cache.
func TestKubernetesObjectsSurviveRollingRestart(t *testing.T) {
	slot.Parallel(t)
	server := prereq.Installed(t, "kubernetes/bin/kube-apiserver")
	each, page := 16, 5
	if *all {
		each, page = 1667, 500
	}
	// docs/operate/kubernetes.md recommends this flag.
	members := startSecured(t, 3, "--watch-progress-notify-interval=5s")
	api := startAPI(t, server, members, "--etcd-compaction-interval=20s")
	var ready error
	eventually(t, "a namespace exists", func() bool {
		ready = api.call(t.Context(), http.MethodPost, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", trees, nil)
		return (ready == nil || statusCode(ready) == http.StatusConflict) && api.call(t.Context(), http.MethodGet, "/api/v1/namespaces/default", "", nil) == nil
	})
	var trackers []*tracker
	for kind := range kinds {
		trackers = append(trackers, startTracker(t, api, kind))
	}

	const writers = 8
	var busy errgroup.Group
	var filled sync.WaitGroup
	var restarted atomic.Bool
	filled.Add(writers)
	for w := range writers { // each writer has its own objects
		busy.Go(func() error {
			for round := 0; round == 0 || !restarted.Load(); round++ {
				for i := w; i < each && (round == 0 || !restarted.Load()); i += writers {
					for _, s := range trackers {
						if err := s.write(t, fmt.Sprintf("o%05d", i), round); err != nil {
							return err
						}
					}
				}
				if round == 0 {
					filled.Done()
				}
			}
			return nil
		})
	}
	filled.Wait()
	for _, s := range trackers {
		busy.Go(func() error {
			for !restarted.Load() {
				if objects, err := s.list(t, page, ""); err == nil && len(objects) != each {
					return fmt.Errorf("%d %ss are listed, want %d", len(objects), s.kind, each)
				}
			}
			return nil
		})
	}
	caches := api.sumMetrics(t, "apiserver_watch_cache_initializations_total")
	for i := range members.running {
		members.restart(t, i)
	}
	restarted.Store(true)
	if err := busy.Wait(); err != nil {
		t.Fatal(err)
	}

	for _, s := range trackers {
		s.awaitAllEvents(t)
		s.compare(t, page)
	}
	if n := api.sumMetrics(t, "apiserver_watch_cache_initializations_total") - caches; n != 0 {
		t.Errorf("%v watches did not resume after the restarts, and their caches were reloaded", n)
	}
	// A consistent list needs only a progress notification from the members, not a range read.
	before := api.sumMetrics(t, `apiserver_watch_cache_consistent_read_total{fallback="true"`)
	for i := range 20 {
		s := trackers[i%len(trackers)]
		if err := s.write(t, "o00000", -i); err != nil {
			t.Fatal(err)
		}
		if objects, err := s.list(t, 0, ""); err != nil || objects["o00000"] != s.version("o00000") {
			t.Errorf("listed version %s, want %s: %v", objects["o00000"], s.version("o00000"), err)
		}
	}
	if n := api.sumMetrics(t, `apiserver_watch_cache_consistent_read_total{fallback="true"`) - before; n != 0 {
		t.Errorf("%v of 20 lists didn't come from the watch cache", n)
	}
	if n := api.sumMetrics(t, `apiserver_watch_cache_consistent_read_total{fallback="false"`); n < 20 {
		t.Errorf("%v lists came from the watch cache", n)
	}
	members.requireNoErrors(t)
	if !*all {
		return
	}

	eventually(t, "an old version is compacted", func() bool {
		_, err := trackers[0].list(t, 0, "&resourceVersionMatch=Exact&resourceVersion="+trackers[0].from)
		return statusCode(err) == http.StatusGone
	})
	api.stop()
	// Without its watch cache, this API server reads every list from the members.
	plain := startAPI(t, server, members, "--watch-cache=false")
	for _, s := range trackers {
		s.api = plain
		s.compare(t, page)
	}
	members.requireNoErrors(t)
}

// A tracker follows the objects of one kind. It records the versions that the test wrote and the
// versions that a watch delivered.
type tracker struct {
	api        *apiServer
	kind, path string
	from       string // the version at which the watch began

	mu struct {
		sync.Mutex
		current          map[string]string // last acknowledged version, by name
		written, watched map[string]bool   // keyed by "name@version"
		wrong            []error
	}
}

type object struct {
	APIVersion string `json:"apiVersion,omitempty"`
	Kind       string `json:"kind,omitempty"`
	Metadata   struct {
		Name            string            `json:"name,omitempty"`
		ResourceVersion string            `json:"resourceVersion,omitempty"`
		Annotations     map[string]string `json:"annotations,omitempty"`
		Continue        string            `json:"continue,omitempty"`
	} `json:"metadata"`
	Items []object `json:"items,omitempty"`
}

// startTracker starts watching the objects of one kind. Call it before the test creates any.
func startTracker(t *testing.T, api *apiServer, kind string) *tracker {
	t.Helper()
	s := &tracker{api: api, kind: kind, path: kinds[kind]}
	s.mu.current, s.mu.written, s.mu.watched = map[string]string{}, map[string]bool{}, map[string]bool{}
	var start object
	eventually(t, kind+"s are served", func() bool { return api.call(t.Context(), http.MethodGet, s.path, "", &start) == nil })
	s.from = start.Metadata.ResourceVersion
	api.watch(t, s.path+"?watch=1&resourceVersion="+s.from, s.handleEvent)
	return s
}

// handleEvent records a watch event.
func (s *tracker) handleEvent(event string, o object, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		s.mu.wrong = append(s.mu.wrong, err)
		return
	}
	s.mu.watched[o.Metadata.Name+"@"+o.Metadata.ResourceVersion] = true
	if event != "ADDED" && event != "MODIFIED" {
		s.mu.wrong = append(s.mu.wrong, fmt.Errorf("%s %s", event, o.Metadata.Name))
	}
}

func (s *tracker) version(name string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.current[name]
}

// write creates or updates an object. It retries, because the outcome of a write may be unknown
// while a member restarts.
func (s *tracker) write(t *testing.T, name string, round int) error {
	var o object
	o.APIVersion, o.Kind, o.Metadata.Name = versions[s.kind], s.kind, name
	for end := time.Now().Add(roleTimeout); ; time.Sleep(50 * time.Millisecond) {
		o.Metadata.Annotations = map[string]string{"round": fmt.Sprint(round)}
		o.Metadata.ResourceVersion = s.version(name)
		method, path := http.MethodPut, s.path+"/"+name
		if o.Metadata.ResourceVersion == "" {
			method, path = http.MethodPost, s.path
		}
		var is object
		err := s.api.call(t.Context(), method, path, encode(o), &is)
		if statusCode(err) == http.StatusConflict { // an earlier attempt succeeded
			err = s.api.call(t.Context(), http.MethodGet, s.path+"/"+name, "", &is)
		}
		if err == nil {
			s.mu.Lock()
			s.mu.current[name] = is.Metadata.ResourceVersion
			s.mu.written[name+"@"+is.Metadata.ResourceVersion] = true
			s.mu.Unlock()
			return nil
		}
		if statusCode(err) == http.StatusUnprocessableEntity || time.Now().After(end) {
			return fmt.Errorf("write %s %s: %w", s.kind, name, err)
		}
	}
}

// list returns the version of each object. All pages must come from the same snapshot.
func (s *tracker) list(t *testing.T, page int, more string) (map[string]string, error) {
	found, at, next := map[string]string{}, "", ""
	for {
		var o object
		if err := s.api.call(t.Context(), http.MethodGet, fmt.Sprintf("%s?limit=%d&continue=%s%s", s.path, page, next, more), "", &o); err != nil {
			return nil, err
		}
		if at != "" && o.Metadata.ResourceVersion != at {
			return nil, fmt.Errorf("a page has version %s, but the previous page had %s", o.Metadata.ResourceVersion, at)
		}
		for _, i := range o.Items {
			if strings.HasPrefix(i.Metadata.Name, "o") { // skip built-in objects
				found[i.Metadata.Name] = i.Metadata.ResourceVersion
			}
		}
		if at, next = o.Metadata.ResourceVersion, o.Metadata.Continue; next == "" {
			return found, nil
		}
	}
}

// awaitAllEvents waits until the watch has delivered every acknowledged version.
func (s *tracker) awaitAllEvents(t *testing.T) {
	t.Helper()
	eventually(t, "the watch of "+s.kind+"s has delivered all writes", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		for o := range s.mu.written {
			if !s.mu.watched[o] {
				return false
			}
		}
		return true
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := errors.Join(s.mu.wrong...); err != nil {
		t.Errorf("the watch of %ss: %v", s.kind, err)
	}
	t.Logf("%s: %d objects, %d versions", s.kind, len(s.mu.current), len(s.mu.written))
}

// compare checks the listed objects against the latest writes.
func (s *tracker) compare(t *testing.T, page int) {
	t.Helper()
	objects, err := s.list(t, page, "")
	if err != nil {
		t.Fatal(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !maps.Equal(objects, s.mu.current) {
		t.Errorf("listed %d %ss, want %d at their latest versions", len(objects), s.kind, len(s.mu.current))
	}
}
