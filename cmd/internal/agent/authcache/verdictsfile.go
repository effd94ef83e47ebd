package authcache

import (
	"context"
	"crypto/rand"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
)

const (
	fileFormat = "muster permits 1"

	saveRetry       = 10 * time.Second
	minSaveInterval = 250 * time.Millisecond
)

// snapshot is the JSON content of the cache's file.
type snapshot struct {
	Salt    []byte                     `json:"salt"`
	Epoch   *Epoch                     `json:"epoch"`
	Callers map[string][]storedVerdict `json:"callers"`
	// Users maps each caller's ID to the caller's user name. Files written by earlier releases lack
	// this field.
	Users map[string]string `json:"users,omitempty"`
}

type storedVerdict struct {
	Key     []byte `json:"key"`
	Write   bool   `json:"write,omitempty"`
	Allowed bool   `json:"allowed"`
}

func (c *Cache) load() {
	var s snapshot
	if !c.file.load(&s) {
		c.salt = []byte(rand.Text())
		return
	}
	c.salt, c.epoch = s.Salt, s.Epoch
	for id, verdicts := range s.Callers {
		r := &record{user: s.Users[id], used: time.Now(), verdicts: map[Question]verdict{}}
		for _, v := range verdicts {
			r.verdicts[Question{string(v.Key), v.Write}] = verdict{allowed: v.Allowed, epoch: s.Epoch}
		}
		c.addLocked(id, r)
	}
}

func (c *Cache) saveLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.changed:
		}
		delay := minSaveInterval
		c.file.save(c.snapshot())
		if c.file.Err() != nil {
			delay = saveRetry
			chanutil.Signal(c.changed)
		}
		retry.Sleep(ctx, delay)
	}
}

func (c *Cache) snapshot() snapshot {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := snapshot{Salt: c.salt, Epoch: c.epoch, Callers: map[string][]storedVerdict{}, Users: map[string]string{}}
	for id, r := range c.callers.All() {
		for q, v := range r.verdicts {
			if v.epoch == c.epoch {
				s.Callers[id] = append(s.Callers[id], storedVerdict{[]byte(q.Key), q.Write, v.allowed})
				s.Users[id] = r.user
			}
		}
	}
	return s
}
