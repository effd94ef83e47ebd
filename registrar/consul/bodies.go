package consul

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"strings"
	"sync"
)

// bodies shares encoded results, so that a change is encoded once however many clients wait for it.
type bodies struct {
	mu    sync.Mutex // guards the fields below
	known map[string]*body
	bytes int // encoded since known was last emptied
}

const maxBodyBytes = 8 << 20

// version tells the results of one query apart.
type version struct {
	index   int64
	rewinds int
	dc      string
}

type body struct {
	version version
	plain   func() ([]byte, error)
	zipped  func() []byte
}

// get returns the encoded result of build. If shared is set, it may come from an equal request.
func (c *bodies) get(r *request, shared bool, v version, redacted bool, build func() (any, error)) (*body, error) {
	q := r.query
	key := fmt.Sprintf("%q%q%q%q%q%q%q%q%t%t", r.URL.Path, r.namespace(), v.dc, q["failover"], q["passing"], q["tag"], q["node-meta"], q["filter"], q.Has("pretty"), redacted)
	c.mu.Lock()
	b := c.known[key]
	if !shared || b == nil || b.version != v {
		if c.known == nil || c.bytes > maxBodyBytes {
			c.known, c.bytes = map[string]*body{}, 0
		}
		b = newBody(v, func() (data []byte, err error) {
			result, err := build()
			if err == nil {
				data, err = r.encode(result)
			}
			const overhead = 512
			c.mu.Lock()
			defer c.mu.Unlock()
			c.bytes += overhead + len(key) + len(data)
			return data, err
		})
		if shared {
			c.known[key] = b
		}
	}
	c.mu.Unlock()
	_, err := b.plain()
	return b, err
}

func newBody(v version, encode func() ([]byte, error)) *body {
	b := &body{version: v, plain: sync.OnceValues(encode)}
	b.zipped = sync.OnceValue(func() []byte {
		data, _ := b.plain()
		var out bytes.Buffer
		z := zippers.Get().(*gzip.Writer)
		defer zippers.Put(z)
		z.Reset(&out)
		_, _ = z.Write(data) // to memory
		_ = z.Close()
		return out.Bytes()
	})
	return b
}

// zippers are reused because each takes a megabyte.
var zippers = sync.Pool{New: func() any {
	z, _ := gzip.NewWriterLevel(nil, gzip.BestSpeed)
	return z
}}

// zipFrom is the size from which compression pays on loopback.
const zipFrom = 16 << 10

func (b *body) send(r *request) {
	data, _ := b.plain()
	if accepted := r.Header.Get("Accept-Encoding"); len(data) >= zipFrom && strings.Contains(accepted, "gzip") && !strings.Contains(accepted, "gzip;") {
		r.w.Header().Set("Content-Encoding", "gzip")
		data = b.zipped()
	}
	r.send("application/json", data)
}
