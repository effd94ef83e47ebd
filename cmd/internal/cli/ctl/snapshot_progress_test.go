package ctl

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/support/terminal"
)

func TestSlowSnapshotReportsProgress(t *testing.T) {
	for _, c := range []struct {
		name       string
		isTerminal bool
		interval   time.Duration
		want       string
	}{
		{"in a log", false, snapshotReportInterval, "Saving s.db: 20 MB of 40 MB\nSaving s.db: 40 MB of 40 MB\n"},
		{"at a terminal", true, time.Second / 2, "\r\x1b[KSaving s.db: 20 MB of 40 MB\r\x1b[KSaving s.db: 40 MB of 40 MB\r\x1b[K"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var out strings.Builder
			p := terminal.NewProgress(&out, c.isTerminal, snapshotReportInterval)
			left := uint64(40_000_000)
			recv := trackSnapshot(p, "s.db", func() (*pb.SnapshotResponse, error) {
				time.Sleep(c.interval / 2)
				left -= 10_000_000
				return &pb.SnapshotResponse{Blob: make([]byte, 10_000_000), RemainingBytes: left}, nil
			})
			for range 4 {
				if _, err := recv(); err != nil {
					t.Fatal(err)
				}
			}
			p.Clear()
			if out.String() != c.want {
				t.Errorf("%s: printed %q, want %q", c.name, out.String(), c.want)
			}
		})
	}
}

func TestFastSnapshotReportsNoProgress(t *testing.T) {
	var out strings.Builder
	p := terminal.NewProgress(&out, false, snapshotReportInterval)
	if _, err := trackSnapshot(p, "s.db", func() (*pb.SnapshotResponse, error) { return &pb.SnapshotResponse{Blob: []byte("all")}, nil })(); err != nil {
		t.Fatal(err)
	}
	p.Clear()
	if out.Len() != 0 {
		t.Errorf("printed %q", out.String())
	}
}
