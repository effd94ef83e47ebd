package node

import (
	"context"
	"fmt"
	"io"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/replica"
	"github.com/musterhq/muster/core/wal"
)

// The log after the newest checkpoint has no bound, because checkpoints can fail, or be slower than
// the writes. Raft needs its entries in memory, so a starting member gives it only those that fit.

// applySkipped applies the committed entries between the checkpoint and rec.entries from the log's
// files. The member then starts as it would from a later checkpoint.
func (m *Member) applySkipped(ctx context.Context, cfg *Config, rec *recovered) error {
	first, last := m.View().Index+1, rec.start.Index
	cfg.Logger.Info("replaying a long log before starting", "from-index", first, "to-index", last)
	reader := m.ReadLog(first)
	defer reader.Pause()

	for m.View().Index < last {
		if err := ctx.Err(); err != nil {
			return err
		}

		entries, err := readEntries(reader, last)
		if err != nil {
			return err
		}
		if _, _, err := m.Apply(&replica.ApplyTask{Entries: entries}); err != nil {
			return fmt.Errorf("apply: %w", err)
		}

		for more := true; more; {
			more = m.Background(backgroundStep)
		}
	}

	return rec.checkIdentity(cfg) // the entries may have changed the members
}

// readEntries returns about a batch's worth of the next entries, up to the committed index last.
func readEntries(reader *wal.Reader, last uint64) ([]*raftpb.Entry, error) {
	var entries []*raftpb.Entry
	var size int64
	for {
		h, err := reader.Next(last)
		if err != nil {
			return nil, err
		}
		data := make([]byte, h.Size)
		if _, err := io.ReadFull(reader, data); err != nil {
			return nil, err
		}

		entries = append(entries, &raftpb.Entry{Index: &h.Index, Term: &h.Term, Type: &h.Type, Data: data})
		size += h.Size
		if size >= maxBatchBytes || h.Index == last {
			return entries, nil
		}
	}
}

// discardHub is the Hub of a member that has not started yet.
type discardHub struct{}

func (discardHub) Notify(int64, []mvcc.Event) {}
func (discardHub) Reset(int64)                {}
