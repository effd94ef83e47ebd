package ctl

import (
	"fmt"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/app/inspect/phrase"
)

// A transfer reports the progress of a slow snapshot download. On a terminal it redraws one line;
// elsewhere it prints a line periodically.
type transfer struct {
	w        io.Writer
	name     string
	interval time.Duration
	now      func() time.Time

	begin, end string // printed around each report
	lastReport time.Time
	shown      bool
	received   int64
}

func newTransfer(w io.Writer, name string) *transfer {
	t := &transfer{w: w, name: name, interval: 10 * time.Second, now: time.Now, end: "\n"}
	if isTerminal(w) {
		t.interval, t.begin, t.end = time.Second/2, "\r\x1b[K", ""
	}
	t.lastReport = t.now()
	return t
}

// track wraps recv so that it counts the bytes received and reports progress.
func (t *transfer) track(recv func() (*pb.SnapshotResponse, error)) func() (*pb.SnapshotResponse, error) {
	return func() (*pb.SnapshotResponse, error) {
		resp, err := recv()
		if err != nil {
			return resp, err
		}
		t.received += int64(len(resp.GetBlob()))
		if now := t.now(); now.Sub(t.lastReport) >= t.interval {
			fmt.Fprintf(t.w, "%sSaving %s: %s of %s%s", t.begin, t.name, phrase.Bytes(t.received), phrase.Bytes(t.received+int64(resp.GetRemainingBytes())), t.end)
			t.lastReport, t.shown = now, true
		}
		return resp, nil
	}
}

// done clears the progress line.
func (t *transfer) done() {
	if t.shown {
		fmt.Fprint(t.w, t.begin)
	}
}
