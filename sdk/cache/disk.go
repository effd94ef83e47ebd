package cache

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/cachefile"
	"github.com/musterhq/muster/sdk"
)

const (
	// saveEvery is how often the feed checks whether the file needs writing.
	saveEvery = 2 * time.Second
	// saveRate limits writes to the file, in bytes per second.
	saveRate = 1 << 20
	// confirmEvery is how often an unchanged cache is saved to update the file's timestamp.
	confirmEvery = time.Minute
	// asideSuffix is appended to the name of an unusable cache file to move it out of the way.
	asideSuffix = ".unusable"
)

// diskCache saves a feed's keys to Config.File.
type diskCache struct {
	path, prefix  string
	maxAge        time.Duration
	log           *slog.Logger
	lastConfirmed func() time.Time
	// The keys to save. This Cache is only a container and has no feed of its own.
	keys *Cache

	readErr  error                 // why the file could not be used at startup and was moved aside
	writeErr atomic.Pointer[error] // why the last write failed

	mu struct { // held while the file is written
		sync.Mutex
		view *View     // the last view written
		at   time.Time // the timestamp in the file
		next time.Time // the earliest time of the next write
	}
}

// openFile loads Config.File into m. It returns the mirror that the feed must update from then on.
// That mirror applies each update both to m and to the set of keys that is saved to the file.
func (f *Feed) openFile(m Mirror) Mirror {
	own, isCache := m.(mirror)
	if !isCache {
		own = mirror{newCache()}
	}
	f.file = &diskCache{path: f.cfg.File, prefix: f.cfg.Prefix, maxAge: f.cfg.MaxAge, log: f.cfg.Logger, lastConfirmed: f.lastConfirmed, keys: own.Cache}
	f.keys = own.Cache
	if head, keys, ok := f.file.read(); ok {
		f.mu.confirmed = head.Time
		load(m, keys)
		f.setIdentity(head.Identity)
		remember(m, head)
		if !isCache {
			load(own, keys)
			remember(own, head)
		}
	}
	if isCache {
		return m
	}
	return teeMirror{m, own}
}

func load(m Mirror, keys []sdk.KV) {
	m.Begin(true)
	for _, kv := range keys {
		m.Apply(sdk.Event{Type: sdk.Put, KV: kv})
	}
}

func remember(m Mirror, head cachefile.Head) {
	if r, ok := m.(Rememberer); ok {
		r.Remember(head.Revision, head.Time)
		return
	}
	m.Commit(head.Revision)
}

type teeMirror struct{ first, second Mirror }

func (b teeMirror) Begin(reset bool) {
	b.first.Begin(reset)
	b.second.Begin(reset)
}

func (b teeMirror) Apply(ev sdk.Event) {
	b.first.Apply(ev)
	b.second.Apply(ev)
}

func (b teeMirror) Commit(rev int64) {
	b.first.Commit(rev)
	b.second.Commit(rev)
}

func (k *diskCache) read() (cachefile.Head, []sdk.KV, bool) {
	head, keys, err := cachefile.Read(k.path, k.prefix)
	now := time.Now()
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return head, nil, false
	case errors.Is(err, cachefile.ErrUnusable):
		aside := k.path + asideSuffix
		k.readErr = err
		k.log.Warn("the cache file is unusable; moving it aside", "file", k.path, "now", aside, "error", err)
		if err := os.Rename(k.path, aside); err != nil {
			k.log.Warn("cannot move the cache file aside; it will be overwritten", "file", k.path, "error", err)
		}
		return head, nil, false
	case err != nil:
		k.log.Warn("cannot read the cache file", "file", k.path, "error", err)
		k.writeErr.Store(&err) // report the error until a write replaces the file
		return head, nil, false
	case now.Sub(head.Time) > k.maxAge:
		k.log.Warn("the cache file is too old to be used", "file", k.path, "time", head.Time, "limit", k.maxAge)
		return head, nil, false
	case head.Time.After(now):
		k.log.Warn("the cache file's timestamp is in the future; counting its age from now", "file", k.path, "time", head.Time)
		head.Time = now
	}
	k.log.Info("serving the cache file until the store has been read", "file", k.path, "keys", len(keys), "revision", head.Revision, "time", head.Time)
	return head, keys, true
}

// save writes the cache file if it is outdated. Writes are rate-limited, except when the feed is
// closing, which the caller indicates by passing true.
func (k *diskCache) save(end bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	// Read the confirmation time before taking the view, so that the view is at least as recent as
	// that time.
	at := k.lastConfirmed()
	view := k.keys.View()
	if view == nil || view.fromFile {
		return // the keys have not been loaded from the store yet
	}
	changed := k.mu.view == nil || k.mu.view.keys != view.keys
	due := changed || at.Sub(k.mu.at) >= confirmEvery || end && at.After(k.mu.at)
	if !due || !end && time.Now().Before(k.mu.next) {
		return
	}
	head := cachefile.Head{Prefix: k.prefix, Revision: view.Rev(), Time: at.Round(0).UTC(), Keys: view.Len(), Identity: view.identity}
	size, err := cachefile.Write(k.path, head, view.List(""))
	k.mu.next = time.Now().Add(time.Duration(size) * time.Second / saveRate)
	if err != nil {
		if k.writeErr.Swap(&err) == nil {
			k.log.Warn("cannot write the cache file; after a restart during a store outage, cached data would be stale or missing", "file", k.path, "error", err)
		}
		return
	}
	if k.writeErr.Swap(nil) != nil {
		k.log.Info("the cache file is writable again", "file", k.path)
	}
	k.mu.view, k.mu.at = view, at
}

// problem implements [Feed.FileError]. A damaged file is reported until the operator deletes it.
func (k *diskCache) problem() error {
	if err := k.writeErr.Load(); err != nil {
		return fmt.Errorf("%s is not up to date (%w), so after a restart during a store outage, cached data would be stale or missing: check the disk", k.path, *err)
	}
	if k.readErr != nil {
		if _, err := os.Lstat(k.path + asideSuffix); err == nil {
			return fmt.Errorf("%s was unusable at startup and has been renamed (%w): check the disk, then delete %s", k.path, k.readErr, k.path+asideSuffix)
		}
	}
	return nil
}
