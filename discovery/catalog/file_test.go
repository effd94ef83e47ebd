package catalog

import (
	"errors"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
)

func TestFileIsServedUntilFirstListing(t *testing.T) {
	file := filepath.Join(t.TempDir(), "registry")
	web := registry.Instance{
		ID: "web-1", NS: "default", Svc: "web", Version: "1",
		Endpoints: []registry.Endpoint{{Name: "http", Proto: "tcp", Addr: "10.0.0.7", Port: 80}},
	}
	record := func(version string) map[string]string {
		web.Version = version
		return map[string]string{web.Ref().InstanceKey(): string(web.Encode())}
	}
	before := newStore()
	before.txn(record("1"))
	c, err := Open(t.Context(), Config{Source: before, File: file})
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Await(t.Context(), 2); err != nil {
		t.Fatal(err)
	}
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}

	// The cluster is replaced by one that has different content at the same revision.
	after := newStore()
	after.txn(record("2"))
	after.down = errors.New("away")
	told := make(chan Change, 8)
	c, err = Open(t.Context(), Config{Source: after, File: file, OnChange: func(ch Change) { told <- ch }, MinBackoff: time.Millisecond, MaxBackoff: time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}()
	if i := c.Snapshot().Instance("", "web", "web-1"); i == nil || i.Instance.Version != "1" || c.Staleness() <= 0 {
		t.Fatalf("without the store: %+v, stale for %v", i, c.Staleness())
	}
	if ch := <-told; ch.Old != nil || len(ch.Services) != 1 {
		t.Errorf("OnChange reported %+v", ch)
	}
	after.mu.Lock()
	after.down = nil
	after.mu.Unlock()
	if err := c.Await(t.Context(), 2); err != nil {
		t.Fatal(err)
	}
	if i := c.Snapshot().Instance("", "web", "web-1"); i == nil || i.Instance.Version != "2" {
		t.Errorf("the store's own is %+v", i)
	}
	if ch := <-told; !slices.Equal(ch.Services, []ServiceName{{"default", "web"}}) {
		t.Errorf("OnChange reported changes of %v", ch.Services)
	}
}
