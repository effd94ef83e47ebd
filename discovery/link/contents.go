package link

import (
	"context"
	"fmt"
	"hash/crc32"
	"strings"

	"github.com/musterhq/muster/sdk"
)

// size estimates the bytes that a key takes in a request and in the store.
func size(key string, value []byte) int { return len(key) + len(value) + 32 }

// entry summarizes one key and its value. The zero entry stands for a missing key.
type entry struct {
	size int
	sum  uint32
}

func entryOf(key string, ch change) entry {
	if ch.deleted {
		return entry{}
	}
	sum := crc32.Update(crc32.ChecksumIEEE([]byte(key)), crc32.IEEETable, ch.value)
	return entry{size(key, ch.value), sum}
}

// usage summarizes a set of keys. Config.MaxCount and Config.MaxBytes bound it.
type usage struct {
	count int
	bytes int64
	sum   uint16
}

// replace updates the totals in u when a key's entry changes. The arguments before and after are
// the old and the new entry. Only keys that start with countPrefix affect u.count.
func (u *usage) replace(countPrefix, key string, before, after entry) {
	u.bytes += int64(after.size - before.size)
	u.sum += uint16(after.sum - before.sum)
	if strings.HasPrefix(key, countPrefix) {
		u.count += min(after.size, 1) - min(before.size, 1)
	}
}

// contents summarizes the keys in the replica.
type contents struct {
	usage
	entries map[string]entry
	revs    map[string]int64 // the local revision of each key's last change
	loaded  int64            // the local revision at which the replica was last read
}

func (c *contents) has(key string) bool { return c.entries[key].size > 0 }

// load reads the replica, and reports whether it differs from what the link last wrote.
func (c *replicator) load(ctx context.Context, each func(sdk.KV)) (edited bool, err error) {
	if c.held.matches(c.cursor) {
		c.unedited = c.held
	}
	c.held = contents{entries: map[string]entry{}, revs: map[string]int64{}}
	c.held.loaded, err = scan(ctx, c.cfg.Client, c.to, 0, func(kv sdk.KV) error {
		c.record(kv.Key, change{value: kv.Value}, kv.ModRevision)
		each(kv)
		return nil
	})
	if err != nil {
		return false, c.explainLocal("reading", err)
	}
	edited = c.held.count != c.cursor.Count || c.cursor.Sum != nil && *c.cursor.Sum != c.held.sum
	if !edited {
		c.unedited = contents{}
	}
	return edited, nil
}

// record updates the summary of the replica after a change was written at the revision rev.
func (c *replicator) record(key string, ch change, rev int64) {
	e := entryOf(key, ch)
	c.held.replace(c.counted, key, c.held.entries[key], e)
	c.held.entries[key], c.held.revs[key] = e, rev
	if ch.deleted {
		delete(c.held.entries, key)
		delete(c.held.revs, key)
	}
}

// usageAfter returns the usage that the replica will have once the changes to keys are applied.
func (c *replicator) usageAfter(b batch, keys []string) usage {
	u := c.held.usage
	for _, key := range keys {
		u.replace(c.counted, key, c.held.entries[key], entryOf(key, b[key]))
	}
	return u
}

func (c *replicator) checkLimits(u usage) error {
	switch {
	case u.count > c.cfg.MaxCount && c.registry:
		return fmt.Errorf("%w: more than %d; raise --max-count if this cluster has enough space", errTooMany, c.cfg.MaxCount)
	case u.count > c.cfg.MaxCount:
		return fmt.Errorf("%w: more than %d keys; raise --max-count if this cluster has enough space", errTooLarge, c.cfg.MaxCount)
	case u.bytes > c.cfg.MaxBytes:
		return fmt.Errorf("%w: more than %d bytes; raise --max-bytes if this cluster has enough space", errTooLarge, c.cfg.MaxBytes)
	}
	return nil
}
