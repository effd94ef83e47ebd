package snapshot_test

import (
	"bytes"
	"errors"
	"testing"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/nodetest"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/files/vfs"
)

func TestSnapshotIsReadBackWholeOrRejected(t *testing.T) {
	whole := nodetest.Snapshot(t)
	plain := len(whole) - 32
	damaged := bytes.Clone(whole)
	damaged[plain/2]++
	for _, c := range []struct {
		what         string
		file         []byte
		open, status error
	}{
		{"whole", whole, nil, nil},
		{"without its hash", whole[:plain], snapshot.ErrNoDigest, nil},
		{"with half of its hash", whole[:plain+16], snapshot.ErrTruncated, snapshot.ErrTruncated},
		{"with a byte behind it", append(bytes.Clone(whole), 0), snapshot.ErrTruncated, snapshot.ErrTruncated},
		{"damaged", damaged, checkpoint.ErrCorrupt, checkpoint.ErrCorrupt},
	} {
		disk := vfs.NewMem()
		nodetest.WriteFile(t, disk, "/s.db", c.file)
		st, err := snapshot.ReadStatus(disk, "/s.db")
		if !errors.Is(err, c.status) || err == nil && (st.TotalKey != 4 || st.Revision != 14 || st.TotalSize != int64(plain) || st.Verified != (len(c.file) > plain)) {
			t.Errorf("%s: status %+v, %v, want %v", c.what, st, err, c.status)
		}
		f, err := snapshot.Open(disk, "/s.db", false)
		if !errors.Is(err, c.open) {
			t.Errorf("%s: %v, want %v", c.what, err, c.open)
		}
		if err != nil {
			continue
		}
		m, err := machine.Restore(machine.Config{}, f)
		if err := errors.Join(err, f.Close()); err != nil {
			t.Fatal(err)
		}
		var again bytes.Buffer
		if err := snapshot.Write(&again, m.Publish()); err != nil || !bytes.Equal(again.Bytes(), whole) {
			t.Errorf("rewriting the snapshot gave different bytes: %v", err)
		}
		want, _, _, err := m.Publish().KV.HashKV(0)
		if got, _, rev, err2 := snapshot.HashKV(disk, "/s.db", 0); got != want || rev != 14 || errors.Join(err, err2) != nil {
			t.Errorf("the snapshot's keys have the hash %x at revision %d, want %x at 14; %v, %v", got, rev, want, err, err2)
		}
	}
}
