package cache_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// A script is a fake Source with one key. A test can make the source unreachable.
type script struct {
	mu    sync.Mutex
	away  bool
	rev   int64
	value string
}

var errAway = errors.New("away")

func (s *script) set(away bool, rev int64, value string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.away, s.rev, s.value = away, rev, value
}

func (s *script) List(_ context.Context, fn func(sdk.KV)) (int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.away {
		return 0, errAway
	}
	fn(sdk.KV{Key: "k", Value: []byte(s.value), ModRevision: 5})
	return s.rev, nil
}

func (s *script) Watch(ctx context.Context, _ int64, _ <-chan struct{}) iter.Seq2[sdk.WatchBatch, error] {
	return func(yield func(sdk.WatchBatch, error) bool) {
		<-ctx.Done()
		yield(sdk.WatchBatch{}, ctx.Err())
	}
}

func (s *script) Revision(context.Context) (int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.away {
		return 0, errAway
	}
	return s.rev, nil
}

// onDisk writes a cache file in which the key has the given value.
func onDisk(t *testing.T, file, value string) {
	t.Helper()
	c := open(t, cache.Config{Source: &script{rev: 100, value: value}, File: file})
	wait(t, c, 100)
	c.Close()
}

func value(v *cache.View) string {
	if v == nil {
		return "nothing"
	}
	kv, _ := v.Get("k")
	return string(kv.Value)
}

func TestFileIsServedUntilStoreIsReachable(t *testing.T) {
	file := filepath.Join(t.TempDir(), "copy")
	onDisk(t, file, "old")
	store := &script{away: true}
	c := open(t, cache.Config{Source: store, File: file, MinBackoff: time.Millisecond, MaxBackoff: time.Millisecond, PingInterval: time.Millisecond})
	first := c.View()
	if value(first) != "old" || first.Rev() != 100 || c.Staleness() <= 0 {
		t.Fatalf("begins with %q, stale for %v", value(first), c.Staleness())
	}
	// Simulate a restored store, whose revision (50) is below that of the file (100). Wait must
	// return the store's data, although the file's revision is high enough.
	store.set(false, 50, "restored")
	if v := wait(t, c, 50); value(v) != "restored" || v.Rev() != 50 {
		t.Errorf("after the store is back: %q at revision %d", value(v), v.Rev())
	}
	c.Close()
	again := open(t, cache.Config{Source: &script{away: true}, File: file})
	if got := value(again.View()); got != "restored" {
		t.Errorf("the file has %q", got)
	}
}

func TestUnusableFileIsIgnored(t *testing.T) {
	for _, c := range []struct {
		name  string
		spoil func(file string) error
		cfg   cache.Config
		aside bool
		says  string
	}{
		{"Damaged", func(file string) error { return os.Truncate(file, 100) }, cache.Config{}, true, "damaged"},
		{"Foreign", func(file string) error { return os.WriteFile(file, []byte("my diary"), 0o600) }, cache.Config{}, true, "not a cache file"},
		{"OfOtherKeys", func(string) error { return nil }, cache.Config{Prefix: "other/"}, true, "caches a different prefix"},
		{"TooOld", func(string) error { return nil }, cache.Config{MaxAge: 1}, false, "too old"},
	} {
		t.Run(c.name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "copy")
			onDisk(t, file, "old")
			if err := c.spoil(file); err != nil {
				t.Fatal(err)
			}
			before, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			var log bytes.Buffer
			c.cfg.Source, c.cfg.File, c.cfg.Logger = &script{away: true}, file, slog.New(slog.NewTextHandler(&log, nil))
			opened := open(t, c.cfg)
			if got := value(opened.View()); got != "nothing" {
				t.Errorf("it is used: %q", got)
			}
			opened.Close()
			if !strings.Contains(log.String(), c.says) {
				t.Errorf("the log doesn't say %q:\n%s", c.says, log.String())
			}
			if c.aside {
				file += ".unusable"
			}
			if after, err := os.ReadFile(file); err != nil || !bytes.Equal(after, before) {
				t.Errorf("%s has %d bytes (%v), want those of the file", file, len(after), err)
			}
		})
	}
}

func TestFullDiskKeepsPreviousFile(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("/dev/full is Linux's")
	}
	file := filepath.Join(t.TempDir(), "copy")
	onDisk(t, file, "old")
	if err := os.Symlink("/dev/full", file+".tmp"); err != nil {
		t.Fatal(err)
	}
	var log bytes.Buffer
	c := open(t, cache.Config{Source: &script{rev: 200, value: "new"}, File: file, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if got := value(wait(t, c, 200)); got != "new" {
		t.Errorf("the in-memory cache has %q", got)
	}
	c.Close()
	if !strings.Contains(log.String(), "no space left") {
		t.Errorf("the log lacks the warning:\n%s", log.String())
	}
	if got := fmt.Sprint(value(open(t, cache.Config{Source: &script{away: true}, File: file}).View())); got != "old" {
		t.Errorf("the file has %q", got)
	}
}
