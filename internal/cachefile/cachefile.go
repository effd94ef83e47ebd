// Package cachefile reads and writes on-disk caches of store keys, for programs that start while
// the store is unreachable. A file has three parts:
//
//	{"copy":1,"prefix":"/muster/v1/","revision":4711,"time":"2026-12-01T09:30:00Z","keys":2}
//	<length><mvccpb.KeyValue> <length><mvccpb.KeyValue>
//	<SHA-256 of the preceding bytes>
//
// The first line is the [Head], and the keys follow in order. Values are stored verbatim, so new
// fields in them need no new file version. A file that differs in any way from the output of
// [Write] is rejected entirely.
//
// All functions are safe for concurrent use.
package cachefile

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/atomicfile"
	"github.com/musterhq/muster/internal/binding"
	"github.com/musterhq/muster/sdk"
)

// version is the version of the file format.
const version = 1

// maxSize limits the size of a readable file. It is enough for a million instances.
const maxSize = 1 << 30

// Head describes the contents of a cache file.
type Head struct {
	Version  int       `json:"copy"`
	Prefix   string    `json:"prefix"`
	Revision int64     `json:"revision"`
	Time     time.Time `json:"time"` // when the keys were last known to be current
	Keys     int       `json:"keys"`
	// Identity identifies the cluster that Revision belongs to. Earlier releases omit and ignore
	// it.
	binding.Identity
}

// ErrUnusable means that a file is damaged, has another format, or caches another prefix.
var ErrUnusable = errors.New("no usable cache file")

func unusable(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrUnusable, fmt.Sprintf(format, args...))
}

// Write atomically replaces the file at path and returns its size. It sets head.Version.
func Write(path string, head Head, keys iter.Seq[sdk.KV]) (size int64, err error) {
	head.Version = version
	err = atomicfile.Replace(path, func(file io.Writer) error {
		sum := sha256.New()
		w := io.MultiWriter(file, sum)
		put := func(b []byte) error {
			n, err := w.Write(b)
			size += int64(n)
			return err
		}
		first, err := json.Marshal(head)
		if err != nil {
			return err
		}
		if err := put(append(first, '\n')); err != nil {
			return err
		}
		var record []byte
		for kv := range keys {
			m := mvccpb.KeyValue{
				Key: []byte(kv.Key), Value: kv.Value, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version, Lease: kv.Lease,
			}
			record = binary.AppendUvarint(record[:0], uint64(proto.Size(&m)))
			if record, err = (proto.MarshalOptions{UseCachedSize: true}).MarshalAppend(record, &m); err != nil {
				return err
			}
			if err := put(record); err != nil {
				return err
			}
		}
		_, err = file.Write(sum.Sum(nil))
		return err
	})
	return size, err
}

// Read returns the contents of the file at path, which must cache the given prefix.
func Read(path, prefix string) (Head, []sdk.KV, error) {
	head, keys, err := ReadAny(path)
	if err == nil && head.Prefix != prefix {
		return head, nil, unusable("the file caches a different prefix, %q", head.Prefix)
	}
	return head, keys, err
}

// ReadAny is like Read but accepts any prefix.
func ReadAny(path string) (Head, []sdk.KV, error) {
	var head Head
	info, err := os.Stat(path)
	if err != nil {
		return head, nil, err
	}
	if !info.Mode().IsRegular() || info.Size() > maxSize {
		return head, nil, unusable("it is not a cache file")
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return head, nil, err
	}
	first, _, found := bytes.Cut(data, []byte("\n"))
	if !found || json.Unmarshal(first, &head) != nil || head.Version == 0 {
		return head, nil, unusable("it is damaged, or not a cache file")
	}
	if head.Version != version {
		return head, nil, unusable("the file was written by another release, in format version %d", head.Version)
	}
	end := len(data) - sha256.Size
	if end <= len(first) || sha256.Sum256(data[:end]) != [sha256.Size]byte(data[end:]) {
		return head, nil, unusable("the file is damaged: its checksum is wrong")
	}
	keys, err := decodeKeys(data[len(first)+1:end], head.Keys)
	return head, keys, err
}

func decodeKeys(data []byte, n int) ([]sdk.KV, error) {
	var keys []sdk.KV
	for len(data) > 0 {
		size, skip := binary.Uvarint(data)
		if skip <= 0 || size > uint64(len(data)-skip) {
			return nil, unusable("a key is truncated")
		}
		var m mvccpb.KeyValue
		if err := proto.Unmarshal(data[skip:skip+int(size)], &m); err != nil {
			return nil, unusable("a key can't be read: %v", err)
		}
		data = data[skip+int(size):]
		keys = append(keys, sdk.KV{
			Key: string(m.GetKey()), Value: m.GetValue(), CreateRevision: m.GetCreateRevision(), ModRevision: m.GetModRevision(), Version: m.GetVersion(), Lease: m.GetLease(),
		})
	}
	if len(keys) != n {
		return nil, unusable("the file has %d keys, expected %d", len(keys), n)
	}
	return keys, nil
}
