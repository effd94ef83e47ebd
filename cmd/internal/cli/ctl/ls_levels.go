package ctl

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net/url"
	"strconv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// A levelEntry is a key, or a folder with the number of keys below it.
type levelEntry struct {
	Key    []byte
	Folder bool
	Count  int64
	Size   int64
	ModRev int64     `json:"mod_rev"`
	Time   time.Time // zero if it is unknown
}

// A levelPage is a response of the inspection route for keys.
type levelPage struct {
	Entries []levelEntry
	Next    []byte // empty on the last page
	Stale   bool
}

// A levelReader lists the keys that begin with a prefix, each cut after its next slash. Each page is
// read at the newest revision, because only there can a member count a folder without visiting its
// keys.
type levelReader struct {
	v     *invocation
	in    *inspector // nil once the inspection route has proved unavailable
	stale bool       // a page came from a member without a quorum
}

func (v *invocation) openLevels(ctx context.Context) (*levelReader, error) {
	if _, err := v.open(ctx); err != nil {
		return nil, err
	}
	in, err := v.clientInspector()
	return &levelReader{v: v, in: in}, err
}

// page returns up to limit entries, beginning at the key from. It uses etcd's API if the endpoints
// have no inspection routes, as with etcd or a port that serves only gRPC.
func (r *levelReader) page(ctx context.Context, prefix, from string, limit int) (levelPage, error) {
	if r.in != nil {
		page, err := r.in.level(ctx, prefix, from, limit)
		if f, ok := errors.AsType[*failure](err); !ok || f.code != exitConnection {
			r.stale = r.stale || page.Stale
			return page, err
		}
		r.in = nil
	}
	return r.scan(ctx, prefix, from, limit)
}

func (in *inspector) level(ctx context.Context, prefix, from string, limit int) (page levelPage, err error) {
	err = in.get(ctx, "keys", url.Values{"prefix": {prefix}, "from": {from}, "limit": {strconv.Itoa(limit)}}, &page)
	return page, err
}

// maxScanBatch limits the number of values in one response to scan.
const maxScanBatch = 256

// scan is like page, but uses only etcd's API. That API gives a size only with the value, so the
// batches start small after each folder, and grow while they hold no keys of a folder.
func (r *levelReader) scan(ctx context.Context, prefix, from string, limit int) (page levelPage, _ error) {
	read := func(req *pb.RangeRequest) (*pb.RangeResponse, error) {
		return invoke(ctx, r.v, pb.NewKVClient, pb.KVClient.Range, req)
	}

	page.Next = []byte(cmp.Or(from, prefix, "\x00"))
	for batch := 1; page.Next != nil && len(page.Entries) < limit; {
		resp, err := read(&pb.RangeRequest{
			Key: page.Next, RangeEnd: prefixEnd([]byte(prefix)), Limit: int64(min(batch, limit-len(page.Entries))),
		})
		if err != nil {
			return page, err
		}
		batch = min(2*batch, maxScanBatch)

		more := resp.GetMore()
		for _, kv := range resp.GetKvs() {
			key := kv.GetKey()
			slash := bytes.IndexByte(key[len(prefix):], '/')
			if slash < 0 {
				entry := levelEntry{Key: key, Size: int64(len(kv.GetValue())), ModRev: kv.GetModRevision()}
				page.Entries, page.Next = append(page.Entries, entry), append(bytes.Clone(key), 0)
				continue
			}

			folder := key[:len(prefix)+slash+1]
			keys, err := read(&pb.RangeRequest{Key: folder, RangeEnd: prefixEnd(folder), CountOnly: true})
			if err != nil {
				return page, err
			}
			if keys.GetCount() > 0 { // otherwise its keys have just been deleted
				page.Entries = append(page.Entries, levelEntry{Key: folder, Folder: true, Count: keys.GetCount()})
			}
			page.Next, batch, more = prefixEnd(folder), 1, true
			break
		}
		if !more {
			page.Next = nil
		}
	}
	return page, nil
}
