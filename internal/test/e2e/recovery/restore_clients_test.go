package recovery

import (
	"context"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// The cluster is restored from a backup, at the same address, while an SDK client keeps running.
// The backup was taken while the client held a lock, so it contains the lock's key and lease.
func TestClientSurvivesRestoreAndLosesLock(t *testing.T) {
	slot.Parallel(t)
	old := harness.NewMember(t, "m1", "--unsafe-no-fsync")
	old.Start(t)
	c, err := sdk.Open(t.Context(), sdk.Config{Endpoints: []string{old.Client}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	// A long TTL rules out expiry as the reason that the session ends.
	s, err := sdk.NewSession(t.Context(), c, sdk.WithTTL(time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close(context.WithoutCancel(t.Context()))
	l, err := lock.NewMutex(s, "job").Lock(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	kept, err := cache.Open(t.Context(), cache.Config{Client: c, Prefix: "config/"})
	if err != nil {
		t.Fatal(err)
	}
	defer kept.Close()
	put := func(key string) sdk.PutResult {
		t.Helper()
		r, err := c.Put(harness.Within(t, harness.WaitTimeout), key, nil)
		if err != nil {
			t.Fatalf("put %s: %v", key, err)
		}
		return r
	}
	last := put("config/a").Header.Revision
	watched := make(chan error, 1)
	go func() {
		for _, err := range c.Watch(t.Context(), "config/", sdk.WithPrefix(), sdk.WithRev(last)) {
			watched <- err
		}
	}()
	if err := <-watched; err != nil { // the event from before the restore
		t.Fatal(err)
	}

	file, dir := filepath.Join(t.TempDir(), "backup.db"), filepath.Join(t.TempDir(), "restored")
	restore := []string{"restore", file, "--data-dir", dir, "--name=m1", harness.RestoreElsewhere(t)}
	for _, args := range [][]string{{"save", file}, restore} {
		r := harness.RunProgram(t, nil, "", harness.Muster,
			append([]string{"ctl", "--endpoints", old.Client, "snapshot"}, args...)...)
		if r.Code != 0 {
			t.Fatalf("muster ctl snapshot %v: %s", args, r.Stderr)
		}
	}
	old.Kill()
	old.Dir = dir
	old.Start(t)

	rev := put("config/b").Header.Revision
	select {
	case <-l.Context().Done():
	case <-time.After(harness.WaitTimeout):
	}
	if err := context.Cause(l.Context()); !errors.Is(err, sdk.ErrSessionLost) || !errors.Is(err, sdk.ErrOtherCluster) {
		t.Errorf("the lock's context ends with %v; want ErrSessionLost and ErrOtherCluster", err)
	}
	if err := l.Verify(t.Context()); !errors.Is(err, lock.ErrNotHeld) {
		t.Errorf("the lock is verified with %v; want ErrNotHeld", err)
	}
	if err := <-watched; !errors.Is(err, sdk.ErrOtherCluster) || !errors.Is(err, sdk.ErrCompacted) {
		t.Errorf("the watch ends with %v; want ErrOtherCluster and ErrCompacted", err)
	}
	if v, err := kept.Wait(harness.Within(t, harness.WaitTimeout), rev); err != nil || v.Len() != 2 {
		t.Errorf("the prefix cache did not resume: %v, %v", v, err)
	}
	next, err := sdk.NewSession(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	defer next.Close(context.WithoutCancel(t.Context()))
	if err := s.Close(t.Context()); err != nil {
		t.Errorf("close of the lost session: %v", err)
	}
	if _, err := lock.NewMutex(next, "job").Lock(harness.Within(t, harness.WaitTimeout)); err != nil {
		t.Errorf("the lock in the new cluster: %v", err)
	}
}
