package cache

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/client/cachefile"
	"github.com/musterhq/muster/internal/protocol/rangedigest"
	"github.com/musterhq/muster/sdk"
)

const (
	// maxDiffPages limits the pages of changed keys. Each costs the member a scan of the prefix.
	maxDiffPages = 8
	// blockKeys is the number of keys in the smallest range whose keys are counted.
	blockKeys = 16
	// splitInto is the number of parts into which a range with missing keys is divided.
	splitInto = 8
	// rangesPerTxn is the number of ranges that one request reads. Members allow 128 by default.
	rangesPerTxn = 64
)

// A differ finds the differences between a copy and the store without reading the store's history,
// which may be compacted, or long and about other keys.
//
// Within one history, a key that was not modified after the copy's revision is the same in the copy.
// Once the modified keys have been added to the copy, the store's keys are therefore a subset of the
// copy's. A range in which both have the same number of keys is equal, and in any other range keys
// were deleted.
//
// A store that was rolled back with a snapshot of its disk keeps its history ID and breaks that
// assumption. The result is therefore accepted only if it has the same digest as the store.
type differ struct {
	source clientSource
	copy   *cachefile.Copy

	rev     int64       // the revision that the changes lead to
	count   int64       // the number of keys in the store at rev
	digest  string      // of the store's keys at rev
	changes []sdk.Event // sorted by key

	// These fields describe the copy with the modified keys added.
	keys   int64
	fences []string // every blockKeys-th key
}

func (d *differ) run(ctx context.Context) error {
	if err := d.readDigest(ctx); err != nil {
		return err
	}
	if err := d.readModified(ctx); err != nil {
		return err
	}
	err := d.copy.Scan(d.changes, func(kv sdk.KV) error {
		if d.keys%blockKeys == 0 {
			d.fences = append(d.fences, kv.Key)
		}
		d.keys++
		return ctx.Err()
	})
	switch {
	case err != nil:
		return err
	case d.count > d.keys:
		return errDiverged
	case d.count < d.keys/2:
		return fmt.Errorf("%w: most keys were deleted", errMustList)
	case d.count < d.keys:
		if err := d.findDeleted(ctx); err != nil {
			return err
		}
	}
	return d.verify(ctx)
}

// errDiverged means that the store was rolled back without getting a new history ID.
var errDiverged = fmt.Errorf("%w: the store's history differs", errMustList)

// readDigest reads the store's revision, and the number and the digest of its keys.
func (d *differ) readDigest(ctx context.Context) error {
	ctx = metadata.AppendToOutgoingContext(ctx, rangedigest.Key, rangedigest.Version)
	req := &pb.RangeRequest{Key: []byte(cmp.Or(d.source.prefix, "\x00")), RangeEnd: []byte(sdk.PrefixEnd(d.source.prefix)), CountOnly: true}
	var header metadata.MD
	r, err := pb.NewKVClient(d.source.client.Conn()).Range(ctx, req, grpc.Header(&header))
	if err != nil {
		return err
	}
	if d.digest = cmp.Or(header[rangedigest.Key]...); d.digest == "" {
		return fmt.Errorf("%w: the endpoint returns no digest", errMustList)
	}
	d.rev, d.count = r.GetHeader().GetRevision(), r.GetCount()
	return nil
}

// readModified reads the keys that were created or modified after the copy's revision.
func (d *differ) readModified(ctx context.Context) error {
	client, modified := d.source.client, sdk.WithMinModRev(d.copy.Head().Revision+1)
	r, err := client.Get(ctx, d.source.prefix, sdk.WithPrefix(), modified, sdk.WithRev(d.rev), sdk.WithLimit(firstPage))
	for page := 1; err == nil; page++ {
		for _, kv := range r.KVs {
			d.changes = append(d.changes, sdk.Event{Type: sdk.Put, KV: kv})
		}
		if !r.More || len(r.KVs) == 0 {
			return nil
		}
		if page == maxDiffPages {
			return fmt.Errorf("%w: too many keys have changed", errMustList)
		}
		r, err = client.Get(ctx, r.KVs[len(r.KVs)-1].Key+"\x00", sdk.WithRange(sdk.PrefixEnd(d.source.prefix)),
			modified, sdk.WithRev(d.rev), sdk.WithLimit(nextPage(r.KVs)))
	}
	return err
}

// verify checks that the changes make the copy equal to the store.
func (d *differ) verify(ctx context.Context) error {
	digest := rangedigest.New()
	var key []byte
	err := d.copy.Scan(d.changes, func(kv sdk.KV) error {
		key = append(key[:0], kv.Key...)
		digest.Add(key, kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease)
		return ctx.Err()
	})
	if err == nil && digest.String() != d.digest {
		return errDiverged
	}
	return err
}

// A span is the range of keys between two indexes of differ.fences.
type span struct{ from, to int }

// findDeleted adds the deletions to d.changes. It narrows them down by counting the keys in ever
// smaller ranges, and lists the names of the keys in the smallest ones.
func (d *differ) findDeleted(ctx context.Context) error {
	var blocks []span
	for differing := []span{{0, len(d.fences)}}; len(differing) > 0; {
		var parts []span
		for _, s := range differing {
			if s.to-s.from == 1 {
				blocks = append(blocks, s)
				continue
			}
			step := (s.to - s.from + splitInto - 1) / splitInto
			for from := s.from; from < s.to; from += step {
				parts = append(parts, span{from, min(from+step, s.to)})
			}
		}
		differing = nil
		err := d.read(ctx, parts, sdk.WithCountOnly(), func(s span, r *sdk.GetResult) {
			if r.Count != min(int64(s.to)*blockKeys, d.keys)-int64(s.from)*blockKeys {
				differing = append(differing, s)
			}
		})
		if err != nil {
			return err
		}
	}
	// Keep the names of a block in one buffer: there may be nearly as many as in the whole copy.
	names := make(map[int64][]byte, len(blocks))
	err := d.read(ctx, blocks, sdk.WithKeysOnly(), func(s span, r *sdk.GetResult) {
		var b []byte
		for _, kv := range r.KVs {
			b = appendName(b, kv.Key)
		}
		names[int64(s.from)] = slices.Clone(b)
	})
	if err != nil {
		return err
	}
	return d.addDeletions(ctx, names)
}

func appendName(b []byte, key string) []byte { return fmt.Appendf(b, "%d:%s", len(key), key) }

// addDeletions compares the copy with the names of the keys that remain in some of its blocks.
func (d *differ) addDeletions(ctx context.Context, names map[int64][]byte) error {
	var deleted []sdk.Event
	var index int64
	var name []byte
	err := d.copy.Scan(d.changes, func(kv sdk.KV) error {
		if rest, differs := names[index/blockKeys]; differs {
			name = appendName(name[:0], kv.Key)
			rest, found := bytes.CutPrefix(rest, name)
			names[index/blockKeys] = rest
			if !found {
				deleted = append(deleted, sdk.Event{Type: sdk.Delete, KV: sdk.KV{Key: kv.Key, ModRevision: d.rev}})
			}
		}
		index++
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	if d.keys-int64(len(deleted)) != d.count {
		return errDiverged
	}
	d.changes = append(d.changes, deleted...)
	slices.SortFunc(d.changes, compareEvents)
	return nil
}

// read reads the spans at revision d.rev and calls fn with the result for each.
func (d *differ) read(ctx context.Context, spans []span, what sdk.Option, fn func(span, *sdk.GetResult)) error {
	for batch := range slices.Chunk(spans, rangesPerTxn) {
		var txn sdk.Txn
		for _, s := range batch {
			end := sdk.PrefixEnd(d.source.prefix)
			if s.to < len(d.fences) {
				end = d.fences[s.to]
			}
			txn.Then = append(txn.Then, sdk.OpGet(d.fences[s.from], sdk.WithRange(end), sdk.WithRev(d.rev), what))
		}
		r, err := d.source.client.Txn(ctx, txn)
		if err != nil {
			return err
		}
		for i, s := range batch {
			if i >= len(r.Results) || r.Results[i].Get == nil {
				return fmt.Errorf("%w: the member's response is incomplete", errMustList)
			}
			fn(s, r.Results[i].Get)
		}
	}
	return nil
}
