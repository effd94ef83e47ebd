package consul

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"weak"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/limit/budget"
)

// bodyCache caches encoded results, so that a change is encoded once for all waiting clients.
type bodyCache struct {
	mu    sync.Mutex // guards the fields below
	known map[string]*body
	bytes int // total size of the bodies encoded since the map was last emptied
}

const maxBodyBytes = 8 << 20

// A version distinguishes the successive results of one query.
type version struct {
	index   int64
	rewinds int
	dc      string
	// snap is set for a consistent read, whose snapshot may be ahead of the index.
	snap weak.Pointer[catalog.Snapshot]
}

type body struct {
	version version
	plain   func() ([]byte, error)
	zipped  func() []byte
	small   atomic.Bool // set once the body is encoded and is shorter than minGzipSize
	// instances is set by plain if the result is a zonedList.
	instances []zonedJSON
}

// result describes the answer to a lookup.
type result struct {
	version  version
	redacted bool
	// localOnly is set if the caller may not see a failover.
	localOnly bool
	costly    bool // the body must not be built until budget.Build returns
	build     func() (any, error)
}

// get returns an encoded result. If the body is large or costly to build, get first waits in
// budget.Build until the memory budget allows it.
func (c *bodyCache) get(r *request, res result) (*body, error) {
	q := r.query
	key := fmt.Sprintf("%q%q%q%q%q%q%q%q%t%t%t%t%t", r.URL.Path, r.namespace(), res.version.dc,
		q["failover"], q["passing"], q["tag"], q["node-meta"], q["filter"],
		q.Has("pretty"), q.Has("consistent"), q.Get("near") != "", res.redacted, res.localOnly)
	c.mu.Lock()
	known := c.findLocked(key, res)
	c.mu.Unlock()
	if known != nil && known.small.Load() {
		return known, nil
	}
	if !res.costly {
		if b, err := c.encode(r, key, res); err != nil || b.small.Load() {
			return b, err
		}
	}
	if err := budget.Build(r.Context()); err != nil {
		return nil, err
	}
	return c.encode(r, key, res)
}

func (c *bodyCache) findLocked(key string, res result) *body {
	if b := c.known[key]; b != nil && b.version == res.version {
		return b
	}
	return nil
}

// encode returns the body cached for an identical request, or builds a new body.
func (c *bodyCache) encode(r *request, key string, res result) (*body, error) {
	for {
		b := c.findOrAdd(r, key, res)
		data, err := b.plain()
		b.small.Store(err == nil && len(data) < minGzipSize)
		if !errors.Is(err, context.Canceled) && !errors.Is(err, context.DeadlineExceeded) {
			return b, err
		}
		// The request that was building the body was cancelled.
		c.mu.Lock()
		if c.known[key] == b {
			delete(c.known, key)
		}
		c.mu.Unlock()
		if err := r.Context().Err(); err != nil {
			return nil, err
		}
	}
}

func (c *bodyCache) findOrAdd(r *request, key string, res result) *body {
	c.mu.Lock()
	defer c.mu.Unlock()
	if b := c.findLocked(key, res); b != nil {
		return b
	}
	if c.known == nil || c.bytes > maxBodyBytes {
		c.known, c.bytes = map[string]*body{}, 0
	}
	var b *body
	b = newBody(res.version, func() (data []byte, err error) {
		value, err := res.build()
		if list, zoned := value.(zonedList); err == nil && zoned {
			data, b.instances, err = list.encode(r)
		} else if err == nil {
			data, err = r.encode(value)
		}
		const overhead = 512
		c.mu.Lock()
		defer c.mu.Unlock()
		c.bytes += overhead + len(key) + len(data)
		return data, err
	})
	c.known[key] = b
	return b
}

func newBody(v version, encode func() ([]byte, error)) *body {
	b := &body{version: v, plain: sync.OnceValues(encode)}
	b.zipped = sync.OnceValue(func() []byte {
		data, _ := b.plain()
		var out bytes.Buffer
		z := gzipWriters.Get().(*gzip.Writer)
		defer gzipWriters.Put(z)
		z.Reset(&out)
		_, _ = z.Write(data) // writing to memory cannot fail
		_ = z.Close()
		return out.Bytes()
	})
	return b
}

// gzipWriters pools the writers, because each takes a megabyte.
var gzipWriters = sync.Pool{New: func() any {
	z, _ := gzip.NewWriterLevel(nil, gzip.BestSpeed)
	return z
}}

// minGzipSize is the smallest body worth compressing on loopback.
const minGzipSize = 16 << 10

func (b *body) send(r *request) {
	data, _ := b.plain()
	if accepted := r.Header.Get("Accept-Encoding"); len(data) >= minGzipSize && strings.Contains(accepted, "gzip") && !strings.Contains(accepted, "gzip;") {
		r.w.Header().Set("Content-Encoding", "gzip")
		data = b.zipped()
	}
	r.send("application/json", data)
}
