package node

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/base/retry"
)

// smallData is the state size below which checkpoints are cheap enough to take at any frequency.
const smallData = 16 << 20

// A failed checkpoint is retried with exponential backoff, because each attempt scans the whole
// state and a full disk tends to stay full.
const (
	minCheckpointBackoff = time.Second
	maxCheckpointBackoff = 5 * time.Minute
)

// releaseDelay is the time that a backup runner gets to read an overlong log before it is released early.
const releaseDelay = 30 * time.Second

// hasLogGrown reports whether the log has grown by an interval since the newest checkpoint, or by
// two since the older one. The latter follows a late checkpoint, and bounds the log on disk, which
// is kept back to the older checkpoint.
func (n *Node) hasLogGrown(v *machine.View) bool {
	interval := cmp.Or(n.cfg.CheckpointBytes, max(n.cfg.logMemory(), v.Used/4))
	grown := n.logBytes.Load()
	isOverlong := grown+n.coveredBytes.Load() >= 2*interval
	return grown >= interval || (isOverlong && n.now() >= time.Duration(n.checkpointedAt.Load())+releaseDelay)
}

// isCheckpointDue reports whether v should be saved. That is usually because the log has grown, but
// also when the store has shrunk from a size with which the member might not start again.
func (n *Node) isCheckpointDue(v *machine.View) bool {
	grown := n.hasLogGrown(v)
	entries := n.cfg.CheckpointEntries
	counted := entries > 0 && v.Used < smallData && v.Index-n.checkpointed.Load() >= entries
	saved := n.checkpointedUsed.Load()
	shrunk := n.cfg.Memory > 0 && saved > n.cfg.Memory/2 && v.Used < saved/2
	return grown || counted || shrunk || n.needsSpare.Load()
}

// maybeCheckpoint starts a checkpoint if one is due. It is called between apply tasks, so the view
// never holds a partly applied entry.
func (n *Node) maybeCheckpoint() {
	v := n.View()
	waits := n.now() < time.Duration(n.checkpointRetryAt.Load())
	if waits || !n.isCheckpointDue(v) || !n.checkpointing.CompareAndSwap(false, true) {
		return
	}

	covered := n.logBytes.Load()
	n.wg.Go(func() {
		defer n.checkpointing.Store(false)
		// A failure is not fatal, because the log still holds every entry.
		if err := n.takeCheckpoint(n.ctx, v, n.pace); err != nil && n.ctx.Err() == nil {
			delay := retry.Backoff{First: minCheckpointBackoff, Max: maxCheckpointBackoff}.Delay(n.checkpointFailures)
			n.checkpointFailures++
			if n.checkpointFailures > 1 {
				n.checkpointFailure.Store(new(err.Error()))
			}
			n.checkpointRetryAt.Store(int64(n.now() + delay))
			n.cfg.Logger.Error("checkpoint failed; the log keeps growing until one succeeds", "error", err, "next-try-in", delay.String())
			return
		}

		n.checkpointFailures = 0
		n.checkpointFailure.Store(nil)
		n.logBytes.Add(-covered)
		n.checkpointedAt.Store(int64(n.now()))
		n.coveredBytes.Store(covered)
		n.checkpointed.Store(v.Index)
		n.checkpointedUsed.Store(v.Used)
		n.needsSpare.Store(n.Checkpoints.NeedsSpare())
	})
}

// checkpointError returns why a checkpoint that is due keeps failing, or "".
func (n *Node) checkpointError(v *machine.View) string {
	if text := n.checkpointFailure.Load(); text != nil && n.isCheckpointDue(v) {
		return *text
	}
	return ""
}

// takeCheckpoint saves v as a checkpoint, and then releases the part of the log that no retained
// checkpoint needs.
func (n *Node) takeCheckpoint(ctx context.Context, v *machine.View, pace checkpoint.Pace) error {
	n.announceLongWork()
	began := n.now()
	if err := n.Save(ctx, v, pace); err != nil {
		return err
	}
	took := n.now() - began
	if f := n.cfg.Metrics.CheckpointTaken; f != nil {
		f(took, v.Used)
	}
	n.cfg.Logger.Info("saved snapshot", "index", v.Index, "revision", v.KV.Rev(), "took", took.Round(time.Millisecond).String())
	n.disk.push(diskTask{call: n.ReleaseLog})
	return nil
}

// pace limits the write rate of a checkpoint so that it does not delay log syncs.
func (n *Node) pace(ctx context.Context, written int) error {
	retry.Sleep(ctx, time.Duration(int64(written)*int64(time.Second)/n.cfg.PaceBytes))
	n.announceLongWork()
	return ctx.Err()
}

func (n *Node) announceLongWork() {
	if f := n.cfg.Metrics.LongWork; f != nil {
		f()
	}
}

// sendSnapshot starts a goroutine that streams a snapshot to a follower. It sends the view that was
// offered in m, a MsgSnap message. Only the node's main loop may call sendSnapshot.
func (n *Node) sendSnapshot(m *raftpb.Message) {
	to, v := m.GetTo(), n.Offered(m)
	if v == nil {
		n.inbox.post(event{call: func(s *Stepper) { s.SnapshotSent(to, false) }})
		return
	}
	n.sends.Go(func() {
		n.cfg.Logger.Info("sending a checkpoint to a follower", "to", formatID(to), "index", v.Index)
		n.announceLongWork()
		header, err := proto.Marshal(m)
		if err == nil {
			err = n.peers.SendSnapshot(n.ctx, to, header, func(w io.Writer) error { return snapshot.Write(w, v) })
		}
		if err != nil && n.ctx.Err() == nil {
			n.cfg.Logger.Warn("sending a checkpoint failed", "to", formatID(to), "error", err)
		}
		n.inbox.post(event{call: func(s *Stepper) { s.SnapshotSent(to, err == nil) }})
	})
}

// ReceiveSnapshot verifies and syncs the leader's checkpoint before passing its MsgSnap to raft.
func (p *peerHandler) ReceiveSnapshot(ctx context.Context, from uint64, header []byte, body io.Reader) error {
	m := new(raftpb.Message)
	if err := proto.Unmarshal(header, m); err != nil {
		return fmt.Errorf("%w: %w", errBadMessage, err)
	}
	if m.GetFrom() != from {
		return errBadMessage
	}
	if m.GetSnapshot().GetMetadata().GetIndex() > p.View().Index { // an older one brings no progress
		p.readMonitor.receiving.Add(1)
		defer p.readMonitor.receiving.Add(-1)
	}

	p.cfg.Logger.Info("receiving a checkpoint", "from", formatID(from), "index", m.GetSnapshot().GetMetadata().GetIndex())
	if err := p.Install(ctx, m, body); err != nil {
		return err
	}

	if saved := p.Checkpoints.List(); len(saved) > 0 && !p.Has(m) {
		p.cfg.newLoadCheck().checkCheckpoint(saved[0].Size)
	}
	p.inbox.post(event{message: RaftMessage(m), from: from})
	return nil
}
