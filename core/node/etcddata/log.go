package etcddata

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"path/filepath"
	"slices"
	"strings"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/files/vfs"
)

// ErrEtcdLog means that etcd's WAL cannot be read to its end.
var ErrEtcdLog = errors.New("etcd's log is damaged: start etcd on this directory and stop it cleanly, or restore an etcd snapshot with `muster ctl snapshot restore`")

// Record types of etcd's WAL. A file is a sequence of length-prefixed records, each padded to 8
// bytes, followed by zeros.
const (
	etcdEntry = 2
	etcdCRC   = 4 // starts a file and seeds the running checksum
)

// readEtcdLog returns the entries after the given index from etcd's WAL directory, in order.
func readEtcdLog(fs vfs.FS, dir string, after uint64) (entries []*raftpb.Entry, err error) {
	names, err := fs.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	names = slices.DeleteFunc(names, func(n string) bool { return !strings.HasSuffix(n, ".wal") })
	slices.Sort(names)
	for i, name := range names {
		b, err := datadir.ReadFile(fs, filepath.Join(dir, name))
		if err != nil {
			return nil, err
		}
		whole, err := eachEtcdRecord(b, func(kind uint64, data []byte) error {
			if kind != etcdEntry {
				return nil
			}
			e := &raftpb.Entry{}
			if err := proto.Unmarshal(data, e); err != nil {
				return err
			}
			// A repeated index means that a later leader overwrote the log from there.
			for n := len(entries); n > 0 && entries[n-1].GetIndex() >= e.GetIndex(); n-- {
				entries = entries[:n-1]
			}
			if e.GetIndex() > after {
				entries = append(entries, e)
			}
			return nil
		})
		if err == nil && !whole && i < len(names)-1 {
			err = ErrEtcdLog // only the last file may end in a partly written record
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", filepath.Join(dir, name), err)
		}
	}
	if len(entries) > 0 && entries[0].GetIndex() != after+1 {
		return nil, fmt.Errorf("%s: %w (etcd's database is at index %d, but the next log entry has index %d)", dir, ErrEtcdLog, after, entries[0].GetIndex())
	}
	return entries, nil
}

// eachEtcdRecord calls the function do for each record in b. The result whole is false if b ends in
// a partly written record.
func eachEtcdRecord(b []byte, do func(kind uint64, data []byte) error) (whole bool, _ error) {
	table, sum := crc32.MakeTable(crc32.Castagnoli), uint32(0)
	for len(b) >= 8 {
		head := binary.LittleEndian.Uint64(b)
		if head == 0 {
			return true, nil
		}
		size, padding := head&(1<<56-1), uint64(0)
		if head>>63 == 1 {
			padding = head >> 56 & 7
		}
		if b = b[8:]; size+padding > uint64(len(b)) {
			return false, nil
		}
		kind, want, data, err := parseEtcdRecord(b[:size])
		if kind == etcdCRC {
			sum = want
		} else if sum = crc32.Update(sum, table, data); err != nil || sum != want {
			return false, errUnlessTorn(b[size+padding:], ErrEtcdLog)
		}
		if err := do(kind, data); err != nil {
			return false, err
		}
		b = b[size+padding:]
	}
	return true, nil
}

// errUnlessTorn is called with the bytes that follow a bad record. If they are all zeros, the
// record is an interrupted final write, and errUnlessTorn returns nil. Otherwise it returns err.
func errUnlessTorn(rest []byte, err error) error {
	if slices.ContainsFunc(rest, func(c byte) bool { return c != 0 }) {
		return err
	}
	return nil
}

func parseEtcdRecord(b []byte) (kind uint64, sum uint32, data []byte, err error) {
	for len(b) > 0 {
		var f pbwire.Field
		switch f, b, err = pbwire.Next(b); {
		case err != nil:
			return 0, 0, nil, err
		case f.Num == 3 && f.Type == protowire.BytesType:
			data = f.Bytes
		case f.Num == 1 && f.Type == protowire.VarintType:
			kind = f.Uint
		case f.Type == protowire.VarintType:
			sum = uint32(f.Uint)
		}
	}
	return kind, sum, data, nil
}
