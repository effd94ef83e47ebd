package httpapi

import (
	"bytes"
	"encoding/json"
	"reflect"
	"sync"

	"github.com/musterhq/muster/discovery/catalog"
)

const (
	// minCached is the length from which a list's instances are cached.
	minCached = 16
	// maxCachedBytes bounds the memory of an instanceCache, including the views that it keeps alive.
	maxCachedBytes = 16 << 20
)

// An instanceCache holds the JSON form of recently listed instances. That form depends only on the
// immutable view and the caller's visibility. Each request still decides which instances it lists.
type instanceCache struct {
	mu    sync.Mutex // guards the fields below
	known map[encodingKey]encoding
	bytes int
}

// An encodingKey names an instance instead of a view, so that a new view replaces the old one.
type encodingKey struct {
	dc, ns, service, id string
	serving             bool // depends on the request's filter
	visible             visibility
}

func keyOf(v *catalog.InstanceView, visible visibility) encodingKey {
	return encodingKey{v.Instance.DC, v.Instance.NS, v.Instance.Svc, v.Instance.ID, v.Serving, visible}
}

type encoding struct {
	view *catalog.InstanceView
	json []byte
}

// size estimates the memory of an entry whose view has left the catalog.
func (e encoding) size() int {
	const overhead = 1 << 10
	return overhead + 2*len(e.json)
}

// marshal returns the JSON form of s with the given instances, and a newline.
func (c *instanceCache) marshal(s Service, views []*catalog.InstanceView, visible visibility) []byte {
	const end = "]}"
	s.Instances = []Instance{}
	head, _ := json.Marshal(s) // the types of responses always encode
	list := c.encode(views, visible)

	size := len(head) + 1
	for _, e := range list {
		size += len(e.json) + 1
	}
	out := append(make([]byte, 0, size), bytes.TrimSuffix(head, []byte(end))...)
	for i, e := range list {
		if i > 0 {
			out = append(out, ',')
		}
		out = append(out, e.json...)
	}
	return append(out, end+"\n"...)
}

// encode returns the encoding of each view.
func (c *instanceCache) encode(views []*catalog.InstanceView, visible visibility) []encoding {
	list, cached := make([]encoding, len(views)), len(views) >= minCached
	if cached {
		c.mu.Lock()
		for i, v := range views {
			list[i] = c.known[keyOf(v, visible)]
		}
		c.mu.Unlock()
	}

	for i, v := range views {
		e := &list[i]
		if e.view == v {
			continue
		}
		// Filters, probes and resyncs make new views with the same content.
		if !reflect.DeepEqual(e.view, v) {
			e.json, _ = visible.toInstance(v).MarshalJSON() // the types of responses always encode
		}
		e.view = v
		if cached {
			c.put(keyOf(v, visible), *e)
		}
	}
	return list
}

// put evicts random entries if the cache is full. With an order of use, a list that is larger than
// the cache would never find any of its instances.
func (c *instanceCache) put(key encodingKey, e encoding) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.known == nil {
		c.known = map[encodingKey]encoding{}
	}
	if old, ok := c.known[key]; ok {
		c.bytes -= old.size()
	}
	c.known[key], c.bytes = e, c.bytes+e.size()

	for key, old := range c.known {
		if c.bytes <= maxCachedBytes {
			break
		}
		delete(c.known, key)
		c.bytes -= old.size()
	}
}
