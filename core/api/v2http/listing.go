package v2http

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"iter"
	"slices"
	"sort"
	"strconv"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/limit/budget"
)

// The numbers of the fields that are read from undecoded replies.
const (
	headerField         = 1  // of any response
	responsesField      = 3  // of a TxnResponse
	rangeField          = 1  // of a ResponseOp
	txnField            = 4  // of a ResponseOp
	kvsField            = 2  // of a RangeResponse
	eventsField         = 11 // of a WatchResponse
	keyField            = 1  // of a KeyValue
	createRevisionField = 2  // of a KeyValue
)

// first returns the first occurrence of a field in m. The result is empty if there is none.
func first(m pbwire.Scattered, num protowire.Number) (pbwire.ScatteredField, error) {
	for f, err := range m.Fields(num) {
		return f, err
	}
	return pbwire.ScatteredField{}, nil
}

// A listing is a directory with its contents. It may be as large as the store, so it keeps its keys
// encoded, and builds each node only to write it.
type listing struct {
	path      string
	recursive bool
	now       time.Time
	keys      []listedKey // in the order of compareKeys

	w   io.Writer
	buf []byte // output that has not been written
}

type listedKey struct {
	kv      pbwire.Scattered
	created int64
}

func (k listedKey) key() []byte {
	f, _ := first(k.kv, keyField) // newListing has checked it
	return f.Content.Bytes()
}

// newListing returns the directory at path p. The argument below holds RangeResponses with keys that
// begin with dirKey(p). Keys that are not valid v2 paths are skipped.
func newListing(p string, below []pbwire.Scattered, recursive bool, now time.Time) (*listing, error) {
	n := 0
	for _, err := range keysOf(below) {
		if err != nil {
			return nil, err
		}
		n++
	}
	l := &listing{path: p, recursive: recursive, now: now, keys: make([]listedKey, 0, n)}
	var previous []byte
	sorted := true
	for kv, err := range keysOf(below) {
		key, keyErr := first(kv.Content, keyField)
		created, createdErr := first(kv.Content, createRevisionField)
		if err := cmp.Or(err, keyErr, createdErr); err != nil {
			return nil, err
		}
		name := key.Content.Bytes()
		if _, _, ok := pathOf(name); ok {
			l.keys = append(l.keys, listedKey{kv.Content, int64(created.Uint)})
			sorted, previous = sorted && compareKeys(previous, name) < 0, name
		}
	}
	if !sorted {
		// The stable sort is the faster one for keys that are almost in order.
		slices.SortStableFunc(l.keys, func(a, b listedKey) int { return compareKeys(a.key(), b.key()) })
	}
	return l, nil
}

// keysOf yields the KeyValues of RangeResponses.
func keysOf(reads []pbwire.Scattered) iter.Seq2[pbwire.ScatteredField, error] {
	return func(yield func(pbwire.ScatteredField, error) bool) {
		for _, read := range reads {
			for kv, err := range read.Fields(kvsField) {
				if !yield(kv, err) {
					return
				}
			}
		}
	}
}

// compareKeys orders keys by their segments. Unlike in v3's order, "/a/x" precedes "/a-b".
func compareKeys(a, b []byte) int {
	for i := range min(len(a), len(b)) {
		switch {
		case a[i] == b[i]:
		case a[i] == '/':
			return -1
		case b[i] == '/':
			return 1
		default:
			return cmp.Compare(a[i], b[i])
		}
	}
	return cmp.Compare(len(a), len(b))
}

// writeEvent writes the JSON of an Event that gets the directory.
func (l *listing) writeEvent(w io.Writer) error {
	l.w, l.buf = w, append(l.buf, `{"action":"get","node":`...)
	if err := l.writeDir(l.path, l.keys, true); err != nil {
		return err
	}
	_, err := w.Write(append(l.buf, "}\n"...))
	return err
}

// writeDir writes the node of the directory p, which holds keys. A directory's created index is that
// of its oldest key. So is its modified index, unless it has a marker key.
func (l *listing) writeDir(p string, keys []listedKey, withChildren bool) error {
	n := &Node{Dir: true}
	var created, modified int64
	if p != "/" {
		n.Key = p
		for _, k := range keys {
			created = min(cmp.Or(created, k.created), k.created)
		}
		modified = created
	}
	if len(keys) > 0 && string(keys[0].key()) == p+"/" {
		var marker mvccpb.KeyValue
		if err := proto.Unmarshal(keys[0].kv.Bytes(), &marker); err != nil {
			return err
		}
		n.setExpiration(marker.Lease, l.now)
		keys, modified = keys[1:], marker.ModRevision
	}

	if err := l.writeNode(n); err != nil {
		return err
	}
	l.buf = l.buf[:len(l.buf)-len("}")] // the node's other fields follow
	if withChildren {
		if err := l.writeChildren(len(dirKey(p)), keys); err != nil {
			return err
		}
	}
	if created != 0 {
		l.buf = strconv.AppendInt(append(l.buf, `,"modifiedIndex":`...), modified, 10)
		l.buf = strconv.AppendInt(append(l.buf, `,"createdIndex":`...), created, 10)
	}
	l.buf = append(l.buf, '}')
	return nil
}

// writeChildren writes a directory's field "nodes", unless all children are hidden. Their names begin
// at the offset start of keys. If a path is both a value and a directory, the directory is shown.
func (l *listing) writeChildren(start int, keys []listedKey) (err error) {
	before, end := `,"nodes":[`, ""
	for len(keys) > 0 && err == nil {
		key := keys[0].key()
		name, _, isDir := bytes.Cut(key[start:], []byte("/"))
		child := key[:start+len(name)]
		outside := func(i int) bool {
			rest, ok := bytes.CutPrefix(keys[i].key(), child)
			return !ok || len(rest) > 0 && rest[0] != '/'
		}
		n := 1
		if len(keys) > 1 && !outside(1) {
			n = sort.Search(len(keys), outside)
		}
		own := keys[:n]
		keys = keys[n:]
		if name[0] == '_' {
			continue
		}

		l.buf = append(l.buf, before...)
		before, end = ",", "]"
		switch {
		case isDir:
			err = l.writeDir(string(child), own, l.recursive)
		case n > 1:
			err = l.writeDir(string(child), own[1:], l.recursive)
		default:
			var kv mvccpb.KeyValue
			if err = proto.Unmarshal(own[0].kv.Bytes(), &kv); err == nil {
				err = l.writeNode(fileNode(&kv, l.now))
			}
		}
	}
	l.buf = append(l.buf, end...)
	return err
}

// writeNode appends n to the buffer, which it first empties if it is full.
func (l *listing) writeNode(n *Node) error {
	if len(l.buf) > budget.Small {
		if _, err := l.w.Write(l.buf); err != nil {
			return err
		}
		l.buf = l.buf[:0]
	}
	b, err := json.Marshal(n)
	l.buf = append(l.buf, b...)
	return err
}
