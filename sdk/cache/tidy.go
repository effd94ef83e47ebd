package cache

import (
	"time"

	"github.com/musterhq/muster/internal/client/cachefile"
	"github.com/musterhq/muster/sdk"
)

// mergesPerMaxAge is how often the journal is merged within Config.MaxAge, at least. The base is
// all that remains if the journal is damaged or makes room on a full disk, so it must not expire.
const mergesPerMaxAge = 2

// diskSize approximates the space that a key takes in a base file.
func diskSize(kv sdk.KV) int64 { return int64(len(kv.Key) + len(kv.Value) + 32) }

// tidy merges the journal into the base file, or verifies both, if that is due.
func (d *diskCache) tidy() {
	now := time.Now()
	switch {
	case d.mergeDue() && !now.Before(d.retryAt):
		err := d.copy.Merge()
		if err != nil {
			d.delayRetry(d.copy.Size())
		}
		d.report(err)
	case now.Sub(d.checkedAt) >= cachefile.CheckEvery(d.copy.Size()):
		d.checkedAt = now
		if err := d.copy.Scan(nil, func(sdk.KV) error { return nil }); err != nil {
			d.report(err)
		}
	}
}

func (d *diskCache) mergeDue() bool {
	size, at := d.copy.Base()
	return d.copy.Outgrown() || (d.tight && d.copy.Size()-size > size/4) ||
		d.copy.Head().Time.Sub(at) >= d.maxAge/mergesPerMaxAge
}

// syncAtClose makes the journal durable.
func (d *diskCache) syncAtClose() {
	if d.copy == nil {
		return
	}
	if err := d.copy.Sync(); err != nil {
		d.report(err)
	}
}

// makeRoom gives up the journal if it takes the space that a new base file needs, and asks for the
// listing that replaces both. Later journals are merged early, so that this rarely happens again.
func (d *diskCache) makeRoom() {
	if time.Now().Before(d.roomAt) {
		return
	}
	d.mu.Lock()
	size, listing := d.mu.listedSize, d.mu.listing
	d.mu.Unlock()
	if d.copy != nil && d.listing == listing {
		size = 0
		// If a file is damaged, the size is too low, but then the journal is of no use anyway.
		_ = d.copy.Scan(nil, func(kv sdk.KV) error {
			size += diskSize(kv)
			return nil
		})
	}
	d.roomAt = time.Now().Add(time.Duration(4*size) * time.Second / retryRate)
	if !cachefile.DropJournal(d.Path, size) {
		return
	}
	d.Log.Warn("the disk is full; removed the journal to make room for a new cache file", "file", d.Path)
	d.copy, d.tight, d.retryAt = nil, true, time.Time{}
	d.mu.Lock()
	d.mu.listedSize = size
	d.mu.Unlock()
	d.repair()
}
