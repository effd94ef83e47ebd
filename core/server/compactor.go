package server

import (
	"context"
	"errors"
	"log/slog"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/retry"
)

// A compactor decides when to compact and up to which revision. It does no I/O; the caller supplies
// the time and the revision.
//
// In periodic mode it samples the revision and compacts to the sample taken one period ago. A
// restart or a leader change discards the samples, which only delays compaction. In revision mode
// it keeps a fixed number of revisions.
type compactor struct {
	keep      Retention
	samples   []revisionSample
	compacted int64 // revision of this compactor's last compaction
}

type revisionSample struct {
	at  time.Time
	rev int64
}

// interval returns how often to check whether a compaction is due. As in etcd, it is a tenth of the
// retention period, subject to a minimum and a maximum. Revision mode uses a fixed interval.
func (c *compactor) interval() time.Duration {
	if c.keep.Period == 0 {
		return 5 * time.Minute
	}
	return max(min(c.keep.Period, time.Hour)/10, 100*time.Millisecond)
}

// nextTarget returns the revision to compact to, or 0 if no compaction is due.
func (c *compactor) nextTarget(now time.Time, rev int64) int64 {
	target := rev - c.keep.Revisions
	if c.keep.Period > 0 {
		target = 0
		c.samples = append(c.samples, revisionSample{now, rev})
		for len(c.samples) > 0 && now.Sub(c.samples[0].at) >= c.keep.Period {
			target = c.samples[0].rev
			c.samples = c.samples[1:]
		}
	}
	if target <= c.compacted || target <= 1 {
		return 0
	}
	return target
}

// reset discards the samples. It is called while another member is the leader.
func (c *compactor) reset() { c.samples = nil }

// runCompactor compacts the history on schedule whenever this member is the leader.
func runCompactor(ctx context.Context, n Node, keep Retention, log *slog.Logger) {
	c := &compactor{keep: keep}
	for now := range retry.Ticks(ctx, c.interval()) {
		if n.Leader() != n.ID() {
			c.reset()
			continue
		}
		if target := c.nextTarget(now, n.View().KV.Rev()); target != 0 && compactTo(ctx, n, target, log) {
			c.compacted = target
		}
	}
}

// compactTo proposes a compaction and reports whether the store is now compacted up to target.
func compactTo(ctx context.Context, n Node, target int64, log *slog.Logger) bool {
	body, err := proto.Marshal(&pb.CompactionRequest{Revision: target})
	if err != nil {
		log.Error("cannot encode the automatic compaction request", "error", err)
		return false
	}
	switch _, err := n.Propose(ctx, machine.Compact, body, auth.Root, 0); {
	case err == nil:
		log.Info("completed auto compaction", "revision", target)
		return true
	case errors.Is(err, mvcc.ErrCompacted):
		return true // already compacted by another request
	case ctx.Err() == nil:
		log.Warn("automatic compaction failed; trying again later", "revision", target, "error", err)
	}
	return false
}
