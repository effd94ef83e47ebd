package backup

import (
	"bytes"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
)

const (
	// segmentSize is the size at which a segment closes, and at which the reader pauses.
	segmentSize = 16 << 20
	// bookkeepingSize is the size at which a segment without changes closes. It keeps the archive's
	// anchor well within the log that members retain, so that a restart can resume the timeline.
	bookkeepingSize = 2 << 20
	// entryOverhead is about what an entry costs beside its data, in memory and in a member's log.
	entryOverhead = 64
	// markWait is how long a segment that is due waits for a mark, which makes its revision exact.
	markWait = time.Second
)

// A buffer holds the entries that were read but are not yet in a segment.
type buffer struct {
	entries []archive.Entry
	size    int
	ready   int // the number of entries up to the last non-empty one

	anchor            archive.Anchor // of the last non-empty entry that was read
	last              uint64         // the index of the last entry that was read
	revision, maxTime int64          // lower bounds for the state after that entry
	marked            bool           // the bounds are exact
	stamped           time.Time      // when maxTime was first seen

	changed uint64    // the index of the last entry that was not bookkeeping
	opened  time.Time // when the first such entry in the buffer arrived, or zero
	flushAt uint64    // if not 0, the segment closes as soon as the entry at this index was read

	// current is the latest time whose log is known to have been read completely, and before is the
	// value that it had when the buffer was opened. The member had applied goal at the time goalAt.
	current, before time.Time
	goal            uint64
	goalAt          time.Time
}

// A cut is the content of one segment.
type cut struct {
	entries           []archive.Entry
	revision, maxTime int64
	before            time.Time // the archive is complete up to this time without the cut
}

// newBuffer returns a buffer that continues after tip, which is zero for a new timeline. The first
// segment closes at once: it makes a new timeline resumable, and tests that the storage is writable.
func newBuffer(tip archive.Segment, current time.Time) buffer {
	return buffer{
		anchor: tip.Anchor(), last: tip.Last, revision: tip.Revision, maxTime: tip.Time,
		changed: tip.Last, flushAt: tip.Last + 1, current: current,
	}
}

func (b *buffer) add(now time.Time, batch source.Batch) {
	ready, latest := b.ready, b.maxTime
	for _, e := range batch.Entries {
		b.entries = append(b.entries, e)
		b.size += len(e.Data) + entryOverhead
		b.last = e.Index
		if len(e.Data) == 0 {
			continue
		}
		b.ready, b.marked = len(b.entries), false
		maxTime, changes := examine(e)
		b.maxTime = max(b.maxTime, maxTime)
		if changes {
			b.changed = e.Index
			if b.opened.IsZero() {
				b.opened, b.before = now, b.current
			}
		}
	}
	if b.ready > ready {
		b.anchor = b.entries[b.ready-1].Anchor()
	}
	if batch.Applied == b.last {
		b.revision, b.maxTime, b.marked = batch.Revision, max(b.maxTime, batch.MaxTime), true
		if b.ready > 0 { // any later entries are empty, and those do not change the hash
			b.entries[b.ready-1].Check = batch.Check
		}
	}
	if b.maxTime > latest || b.stamped.IsZero() {
		b.stamped = now
	}
	if !b.goalAt.IsZero() && b.last >= b.goal {
		b.current, b.goalAt = b.goalAt, time.Time{}
	}
	switch {
	case !batch.HasLeader: // the others may have gone on
	case b.last >= batch.Applied:
		b.current, b.goalAt = now, time.Time{}
	case b.goalAt.IsZero():
		b.goal, b.goalAt = batch.Applied, now
	}
}

// agreedTime returns the earlier of now and what the cluster's clock shows at least. Retention goes by
// it, because a single clock that is ahead would expire everything.
func (b *buffer) agreedTime(now time.Time) time.Time {
	cluster := time.Unix(0, b.maxTime)
	if !b.stamped.IsZero() {
		cluster = cluster.Add(now.Sub(b.stamped))
	}
	if cluster.Before(now) {
		return cluster
	}
	return now
}

// interrupt prepares for a new stream, which starts after the anchor, and closes the segment.
func (b *buffer) interrupt() {
	b.size -= (len(b.entries) - b.ready) * entryOverhead
	b.entries, b.last = b.entries[:b.ready], b.anchor.Index
	if b.ready > 0 {
		b.flushAt, b.marked = b.last, true // no mark will come
	}
}

// flush makes the segment close once it reaches the given index.
func (b *buffer) flush(index uint64) {
	if index > b.last || b.ready > 0 {
		b.flushAt = index
	}
}

func (b *buffer) isFull() bool { return b.ready > 0 && b.size >= segmentSize }

// deadline returns when the segment closes unless more entries arrive, which may be in the past.
func (b *buffer) deadline(interval time.Duration) (_ time.Time, ok bool) {
	flushing := b.flushAt != 0 && b.last >= b.flushAt
	switch {
	case b.ready == 0:
		return time.Time{}, false
	case b.isFull(), b.opened.IsZero() && (flushing || b.size >= bookkeepingSize):
		return time.Time{}, true
	case b.opened.IsZero():
		return time.Time{}, false
	case flushing:
		interval = 0
	}
	if !b.marked {
		interval += markWait
	}
	return b.opened.Add(interval), true
}

// take removes a segment's entries. The buffer must hold a non-empty entry.
func (b *buffer) take() cut {
	c := cut{b.entries[:b.ready], b.revision, b.maxTime, b.archived()}
	b.entries = slices.Clone(b.entries[b.ready:])
	b.size, b.ready, b.opened = len(b.entries)*entryOverhead, 0, time.Time{}
	if b.last >= b.flushAt {
		b.flushAt = 0
	}
	return c
}

// archived returns the time up to which all changes have left the buffer.
func (b *buffer) archived() time.Time {
	if b.opened.IsZero() {
		return b.current
	}
	return b.before
}

// examine returns the latest time in a non-empty entry, and whether it is more than bookkeeping.
func examine(e archive.Entry) (maxTime int64, changes bool) {
	if raftpb.EntryType(e.Type) != raftpb.EntryNormal {
		return 0, true
	}
	for c, err := range machine.Commands(e.Data) {
		if err != nil {
			return maxTime, true // a later release may understand it
		}
		maxTime = max(maxTime, c.Time)
		changes = changes || !isBookkeeping(&c)
	}
	return maxTime, changes
}

// isBookkeeping reports whether an idle cluster also logs such a command. That includes the writes
// of runners, which would otherwise cause the uploads and verifications that they report.
func isBookkeeping(c *machine.Encoded) bool {
	switch c.Kind {
	case machine.HashCheck, machine.HashVerdict, machine.Noop, machine.LeaseCheckpoint, machine.Authenticate:
		return true
	case machine.LeaseRevoke: // 'muster ctl doctor' revokes the lease 0, which never exists
		var revoke pb.LeaseRevokeRequest
		return proto.Unmarshal(c.Decode().Body, &revoke) == nil && revoke.ID == 0
	case machine.Txn:
		var txn pb.TxnRequest
		return bytes.Contains(c.Bytes, ownPrefix) && proto.Unmarshal(c.Decode().Body, &txn) == nil &&
			!slices.ContainsFunc(slices.Concat(txn.Success, txn.Failure), mayChangeOtherKeys)
	default:
		return false
	}
}

var ownPrefix = []byte(backupstatus.Prefix)

func mayChangeOtherKeys(op *pb.RequestOp) bool {
	return op.GetRequestRange() == nil && !bytes.HasPrefix(op.GetRequestPut().GetKey(), ownPrefix)
}
