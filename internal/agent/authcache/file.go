package authcache

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"github.com/musterhq/muster/internal/atomicfile"
)

const (
	saveRetry = 10 * time.Second
	saveGap   = 250 * time.Millisecond
)

// stored is the file after its first line, which has the format's version and the checksum.
type stored struct {
	Salt    []byte                     `json:"salt"`
	Epoch   *Epoch                     `json:"epoch"`
	Callers map[string][]storedVerdict `json:"callers"`
	// Users has the user of each caller. Files of earlier releases lack it.
	Users map[string]string `json:"users,omitempty"`
}

type storedVerdict struct {
	Key     []byte `json:"key"`
	Write   bool   `json:"write,omitempty"`
	Allowed bool   `json:"allowed"`
}

func firstLine(body []byte) string { return fmt.Sprintf("muster permits 1 %x", sha256.Sum256(body)) }

func (c *Cache) load() {
	c.salt = []byte(rand.Text())
	data, err := os.ReadFile(c.cfg.File)
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	line, body, _ := bytes.Cut(data, []byte("\n"))
	if err == nil && string(line) != firstLine(body) {
		err = errors.New("it is damaged or has another version")
	}
	var s stored
	if err == nil {
		err = json.Unmarshal(body, &s)
	}
	if err != nil {
		c.cfg.Logger.Warn("stored permissions are not used; HTTP lookups need the cluster once", "file", c.cfg.File, "error", err)
		return
	}
	c.salt, c.epoch = s.Salt, s.Epoch
	for id, verdicts := range s.Callers {
		r := &record{user: s.Users[id], used: time.Now(), verdicts: map[Question]verdict{}}
		for _, v := range verdicts {
			r.verdicts[Question{string(v.Key), v.Write}] = verdict{allowed: v.Allowed, epoch: s.Epoch}
		}
		c.callers[id] = r
	}
}

func (c *Cache) saveLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.changed:
		}
		pause := saveGap
		if !c.save() {
			pause = saveRetry
			wake(c.changed)
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
}

// save replaces the file. If it can't, it removes the old one, which may allow what has been revoked since.
func (c *Cache) save() bool {
	if c.cfg.File == "" {
		return true
	}
	err := atomicfile.Replace(c.cfg.File, func(w io.Writer) error {
		body, err := json.Marshal(c.stored())
		if err == nil {
			_, err = fmt.Fprintf(w, "%s\n%s", firstLine(body), body)
		}
		return err
	})
	if err != nil {
		c.cfg.Logger.Warn("permissions can't be stored; after a restart, HTTP lookups need the cluster once", "error", errors.Join(err, os.RemoveAll(c.cfg.File)))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.status.SaveErr = err
	return err == nil
}

func (c *Cache) stored() stored {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := stored{Salt: c.salt, Epoch: c.epoch, Callers: map[string][]storedVerdict{}, Users: map[string]string{}}
	for id, r := range c.callers {
		for q, v := range r.verdicts {
			if v.epoch == c.epoch {
				s.Callers[id] = append(s.Callers[id], storedVerdict{[]byte(q.Key), q.Write, v.allowed})
				s.Users[id] = r.user
			}
		}
	}
	return s
}
