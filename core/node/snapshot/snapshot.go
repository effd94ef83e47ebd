// Package snapshot, which may change in any release, writes and reads a member's state in etcd's
// snapshot format. The format is used both for checkpoints and for the snapshots that clients save.
package snapshot

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/files/vfs"
)

// Errors of snapshot files.
var (
	ErrNoDigest  = errors.New("snapshot has no hash at its end: it was copied from a data directory, or is truncated; 'snapshot restore --skip-hash-check' restores it anyway")
	ErrTruncated = errors.New("the hash at the end of the snapshot is truncated or followed by extra data: copy the file again; 'snapshot restore --skip-hash-check' restores it anyway")
)

// Plan computes the layout of v as a client snapshot, so that its size is known before it is
// written. The snapshot omits the cluster version, because etcd rejects a snapshot from a newer
// version. The restored cluster negotiates the version again.
func Plan(v *machine.View) (*checkpoint.Plan, error) {
	unversioned := *v
	unversioned.ClusterVersion = ""
	return plan(&unversioned)
}

// Write writes v to w as a complete checkpoint file.
func Write(w io.Writer, v *machine.View) error {
	p, err := plan(v)
	if err != nil {
		return err
	}
	_, err = p.Write(w)
	return err
}

func plan(v *machine.View) (*checkpoint.Plan, error) {
	buckets, err := bucketsOf(v)
	if err != nil {
		return nil, err
	}
	return checkpoint.NewPlan(buckets)
}

// HashState returns a CRC-32C of the stored data. It is the same on all members at the same applied
// index, and across restarts. It excludes the log position, the machine's bookkeeping and remaining
// lease times, which change without client writes.
func HashState(v *machine.View) (uint32, error) {
	buckets, err := bucketsOf(v)
	if err != nil {
		return 0, err
	}
	h := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	for _, b := range buckets {
		if b.Name == checkpoint.BucketMeta || b.Name == checkpoint.BucketMuster || b.Name == checkpoint.BucketLease {
			continue
		}
		_, _ = io.WriteString(h, b.Name) // writes to a hash never fail
		for k, v := range b.Pairs {
			_, _ = h.Write(k)
			_, _ = h.Write(v)
		}
	}
	v.Leases.Each(func(l lease.Lease) bool {
		_, _ = fmt.Fprintln(h, l.ID, l.TTL)
		return true
	})
	return h.Sum32(), nil
}

// Status describes a snapshot file as etcdutl does.
type Status struct {
	Hash      uint32 `json:"hash"` // checksum of all buckets
	Revision  int64  `json:"revision"`
	TotalKey  int    `json:"totalKey"`
	TotalSize int64  `json:"totalSize"`
	Version   string `json:"version"` // storage version; empty before etcd 3.6
	Verified  bool   `json:"-"`       // the file has a valid digest; a copied database has none
}

// ReadStatus reads a snapshot file and verifies its digest, if any. A partial digest is an error.
func ReadStatus(fs vfs.FS, file string) (Status, error) {
	r, err := checkpoint.Open(fs, file)
	if err != nil {
		return Status{}, err
	}
	defer r.Close()
	if r.HasPartialTail() {
		return Status{}, fmt.Errorf("%s: %w", file, ErrTruncated)
	}
	st := Status{TotalSize: r.Size(), Verified: r.HasDigest()}
	if st.Verified {
		st.TotalSize -= sha256.Size
	}
	version, _, err := r.Get(checkpoint.BucketMeta, checkpoint.MetaStorageVersion)
	if err != nil {
		return Status{}, err
	}
	st.Version = string(version)
	h := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	live := map[string]struct{}{}
	for _, bucket := range r.Buckets() {
		_, _ = io.WriteString(h, bucket)
		err := r.Each(bucket, func(k, v []byte) error {
			_, _ = h.Write(k)
			_, _ = h.Write(v)
			if bucket != checkpoint.BucketKey {
				return nil
			}
			main, _, tombstone, err := checkpoint.ParseRevisionKey(k)
			if err != nil {
				return err
			}
			st.Revision = main
			key := keyOf(v)
			if tombstone {
				delete(live, key)
			} else {
				live[key] = struct{}{}
			}
			return nil
		})
		if err != nil {
			return Status{}, fmt.Errorf("bucket %q: %w", bucket, err)
		}
	}
	st.TotalKey, st.Hash = len(live), h.Sum32()
	return st, nil
}

// HashKV returns the result of the HashKV RPC for a snapshot file or an etcd database at revision
// rev, or at the latest revision if rev is 0.
func HashKV(fs vfs.FS, file string, rev int64) (hash uint32, compactRev, hashRev int64, err error) {
	src, err := Open(fs, file, true)
	if err != nil {
		return 0, 0, 0, err
	}
	defer src.Close() //nolint:errcheck // it was only read
	m, err := machine.Restore(machine.Config{}, src)
	if err != nil {
		return 0, 0, 0, fmt.Errorf("%s: %w", file, err)
	}
	return m.Publish().KV.HashKV(rev)
}

// keyOf returns the key of an encoded mvccpb.KeyValue. The key is the message's first field.
func keyOf(kv []byte) string {
	num, typ, n := protowire.ConsumeTag(kv)
	if n < 0 || num != 1 || typ != protowire.BytesType {
		return ""
	}
	key, _ := protowire.ConsumeBytes(kv[n:])
	return string(key)
}

// Save adds a view to a member's checkpoints.
func Save(ctx context.Context, d *checkpoint.Dir, v *machine.View, pace checkpoint.Pace) error {
	buckets, err := bucketsOf(v)
	if err != nil {
		return err
	}
	_, err = d.Save(ctx, v.Index, v.Term, buckets, pace)
	return err
}

// bucketsOf returns the buckets of v as checkpoint.Buckets. The conversion is needed because
// packages machine and checkpoint do not import each other.
func bucketsOf(v *machine.View) ([]checkpoint.Bucket, error) {
	parts, err := v.Buckets()
	if err != nil {
		return nil, err
	}
	buckets := make([]checkpoint.Bucket, len(parts))
	for i, p := range parts {
		buckets[i] = checkpoint.Bucket(p)
	}
	return buckets, nil
}

// Load returns a machine restored from the checkpoint at index.
func Load(d *checkpoint.Dir, cfg machine.Config, index uint64) (*machine.Machine, error) {
	r, err := d.Open(index)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	m, err := machine.Restore(cfg, r)
	if err != nil {
		return nil, fmt.Errorf("checkpoint at index %d: %w", index, err)
	}
	return m, nil
}

// A File is an open snapshot file.
type File struct {
	*checkpoint.Reader
	io.Closer
}

// Close closes the file.
func (f File) Close() error { return f.Closer.Close() }

// Open opens a snapshot file. Unless skipHash is set, the file must end in a valid digest.
func Open(fs vfs.FS, file string, skipHash bool) (File, error) {
	if !skipHash {
		r, err := checkpoint.Open(fs, file)
		if err != nil {
			return File{}, err
		}
		switch {
		case r.HasPartialTail():
			err = ErrTruncated
		case !r.HasDigest():
			err = ErrNoDigest
		}
		if err != nil {
			return File{}, errors.Join(fmt.Errorf("%s: %w", file, err), r.Close())
		}
		return File{r, r}, nil
	}
	f, err := fs.OpenFile(file, os.O_RDONLY, 0)
	if err != nil {
		return File{}, err
	}
	size, err := f.Size()
	if err != nil {
		return File{}, errors.Join(err, f.Close())
	}
	r, err := checkpoint.NewReader(f, size)
	if err != nil {
		return File{}, errors.Join(fmt.Errorf("%s: %w", file, err), f.Close())
	}
	return File{r, f}, nil
}
