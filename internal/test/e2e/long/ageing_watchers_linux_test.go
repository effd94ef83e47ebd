package long

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/sdk"
)

// lastAgeingKey is written after all other keys, and ends the watchers.
const lastAgeingKey = ageingPrefix + "last"

// A versionWatcher follows the keys under ageingPrefix. Each put raises a key's version by one, so
// a missed event shows in the key's next event, or else in the final versions. The watcher lists
// the keys again only when it is told of a compaction.
type versionWatcher struct {
	name   string
	client *sdk.Client
	resume chan struct{} // the watcher stalls at its first event until this is closed
	done   chan struct{}

	// Other goroutines may read these fields once done is closed.
	versions            map[string]int64
	events, compactions int
}

// startWatchers starts a watcher at each member, and one that stalls until verify is called. All
// writers must have stopped by then.
func (c *smallCluster) startWatchers() (verify func()) {
	stalled := c.startWatcher("the stalled watcher", c.openClient(c.Config()))
	watchers := []*versionWatcher{stalled}
	for _, m := range c.Members() {
		w := c.startWatcher("the watcher at "+m.Name, c.direct[m.Name])
		close(w.resume)
		watchers = append(watchers, w)
	}

	return func() {
		t := c.t
		close(stalled.resume)
		harness.Must[sdk.PutResult](t)(c.client.Put(t.Context(), lastAgeingKey, nil))
		want, _, err := listAgeingVersions(t.Context(), c.client)
		if err != nil {
			t.Fatal(err)
		}

		for _, w := range watchers {
			select {
			case <-w.done:
			case <-time.After(ageingTimeout):
				t.Fatalf("%s has not seen the last write", w.name)
			}

			t.Logf("%s got %d events, and was told of %d compactions", w.name, w.events, w.compactions)
			if w.events == 0 || !maps.Equal(w.versions, want) {
				t.Errorf("%s has missed events", w.name)
			}
		}
		if stalled.compactions == 0 {
			t.Error("the stalled watcher was not told of a compaction")
		}
	}
}

func (c *smallCluster) startWatcher(name string, client *sdk.Client) *versionWatcher {
	w := &versionWatcher{name: name, client: client, resume: make(chan struct{}), done: make(chan struct{})}
	c.t.Cleanup(func() { <-w.done })

	go func() {
		defer close(w.done)
		if err := w.run(c.t.Context()); err != nil && c.t.Context().Err() == nil {
			c.t.Errorf("%s: %v", name, err)
		}
	}()
	return w
}

func (w *versionWatcher) run(ctx context.Context) error {
	for {
		versions, rev, err := listAgeingVersions(ctx, w.client)
		if sdk.IsTransient(err) && retry.Sleep(ctx, 100*time.Millisecond) {
			continue
		}
		w.versions = versions
		if err != nil || versions[lastAgeingKey] > 0 {
			return err
		}

		if err := w.followFrom(ctx, rev+1); !errors.Is(err, sdk.ErrCompacted) {
			return err
		}
		w.compactions++
	}
}

func (w *versionWatcher) followFrom(ctx context.Context, rev int64) error {
	for batch, err := range w.client.Watch(ctx, ageingPrefix, sdk.WithPrefix(), sdk.WithRev(rev)) {
		if err != nil {
			return err
		}
		select {
		case <-w.resume:
		case <-ctx.Done():
		}

		for _, e := range batch.Events {
			w.events++
			w.versions[e.KV.Key]++
			if want := w.versions[e.KV.Key]; e.KV.Version != want {
				return fmt.Errorf("got version %d of %s, want %d", e.KV.Version, e.KV.Key, want)
			}
		}
		if w.versions[lastAgeingKey] > 0 {
			break
		}
	}
	return nil
}

func listAgeingVersions(ctx context.Context, client *sdk.Client) (versions map[string]int64, rev int64, _ error) {
	r, err := client.Get(ctx, ageingPrefix, sdk.WithPrefix(), sdk.WithKeysOnly())

	versions = map[string]int64{}
	for _, kv := range r.KVs {
		versions[kv.Key] = kv.Version
	}
	return versions, r.Header.Revision, err
}
