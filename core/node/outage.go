package node

import (
	"context"
	"encoding/binary"
	"io"
	"slices"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
)

// A starting member answers no reads until it has caught up, because its data may be much older
// than what clients have seen. If it finds no leader, however, the cluster is in an outage. The
// member then answers from its own data, as it would if it had kept running.

const (
	// outageTimeouts is how many election timeouts without a leader make an outage.
	outageTimeouts = 3
	// slowElectionTimeouts replaces outageTimeouts while a quorum is connected.
	slowElectionTimeouts = 10
	// confirmInterval is how often a member records that its data is current.
	confirmInterval = 5 * time.Second
)

// InOutage reports whether the member answers reads from the data that it started with, because it
// has found no leader since.
func (n *Node) InOutage() bool {
	return chanutil.IsClosed(n.outage) && !chanutil.IsClosed(n.ready) && n.Leader() == 0 && n.mayServeAlone()
}

// WaitReadable waits until the member is ready, and returns the zero time. If the member finds an
// outage first, WaitReadable returns when its data was last known to be current.
func (n *Node) WaitReadable(ctx context.Context) (current time.Time, _ error) {
	select {
	case <-n.outage:
		if !chanutil.IsClosed(n.ready) {
			return n.lastConfirmed(), nil
		}
	case <-n.ready:
	case <-n.done:
	case <-ctx.Done():
	}
	return time.Time{}, n.WaitReady(ctx)
}

// ConfirmedBeforeRestart returns when the data of a restarted voter was last known to be current.
// It returns the zero time for any other member, or if the age of the data is unknown.
//
// A cluster's only voter records neither that time nor how much of its log is committed. It needs
// no peer to become ready, so the call waits for that.
func (n *Node) ConfirmedBeforeRestart(ctx context.Context) time.Time {
	if n.bootstrapping || n.restored || n.IsLearner() {
		return time.Time{}
	}
	if n.onlyVoter {
		ctx, cancel := context.WithTimeout(ctx, n.cfg.RequestTimeout)
		defer cancel()
		if n.WaitReady(ctx) != nil {
			return time.Time{}
		}
	}

	switch at := n.lastConfirmed(); {
	case chanutil.IsClosed(n.ready):
		return n.origin
	case n.mayServeAlone() && at.Before(n.origin): // otherwise the clock was set back
		return at
	}
	return time.Time{}
}

// CurrentAt returns when the member's last successful read barrier began, by its own clock. Every
// entry that it has yet to apply was committed after that time.
func (n *Node) CurrentAt() time.Time {
	if n.solo.Load() {
		return n.cfg.Wall()
	}
	return time.Unix(0, n.current.Load())
}

// watchQuorum detects an outage until the member is ready. From then on it records the times at
// which a quorum confirms the member's data, so that a later start knows the age of that data.
func (n *Node) watchQuorum() {
	// Ticks are counted instead of time, because a stalled process cannot hear its leader.
	for ticks := 0; !chanutil.IsClosed(n.ready) && retry.Sleep(n.ctx, n.cfg.Tick); {
		ticks++
		if n.Leader() != 0 {
			ticks = 0
		}
		if n.isOutage(ticks/n.cfg.ElectionTicks) && !chanutil.IsClosed(n.outage) {
			n.cfg.Logger.Warn("found no leader; answering serializable reads and lookups from this member's own data", "current-at", n.lastConfirmed())
			close(n.outage)
		}
	}
	for n.ctx.Err() == nil {
		began := n.cfg.Wall()
		if n.Leader() != 0 && !n.solo.Load() && n.ReadBarrier(n.ctx) == nil {
			n.recordConfirmed(began)
		}
		retry.Sleep(n.ctx, n.cfg.ConfirmInterval)
	}
}

// isOutage reports whether the given number of election timeouts without a leader is an outage.
func (n *Node) isOutage(timeouts int) bool {
	if timeouts < outageTimeouts || !n.mayServeAlone() {
		return false
	}
	voters := n.View().ConfState.GetVoters()
	connected := slices.DeleteFunc(slices.Clone(voters), func(id uint64) bool {
		return id != n.Member.ID && n.peers.ActiveSince(id).IsZero()
	})
	return len(connected) <= len(voters)/2 || timeouts >= slowElectionTimeouts
}

// mayServeAlone reports whether the member's data is that of a cluster in which it has served
// clients. A new or restored member has no name yet, and its cluster may lack a history ID.
// Data below the floor is not served before a leader has raised its level.
func (n *Node) mayServeAlone() bool {
	v := n.View()
	self, _ := n.findMember(n.Member.ID)
	return self.Started() && v.Level >= machine.Floor && v.History.Known() && n.Replayed() && !n.removalReported.Load()
}

// recordConfirmed stores t in the lock file. A write that fails or is lost only makes the data seem
// older.
func (n *Node) recordConfirmed(t time.Time) {
	if lock, ok := n.unlock.(io.WriterAt); ok {
		_, _ = lock.WriteAt(binary.BigEndian.AppendUint64(nil, uint64(t.UnixNano())), 0)
	}
}

// lastConfirmed returns the time that recordConfirmed stored, or else that of the last write. The
// latter is only a fallback, because it is old in an idle cluster.
func (n *Node) lastConfirmed() time.Time {
	at := n.View().MaxTime
	if lock, ok := n.unlock.(io.ReaderAt); ok {
		var b [8]byte
		if _, err := lock.ReadAt(b[:], 0); err == nil {
			at = int64(binary.BigEndian.Uint64(b[:]))
		}
	}
	// Either time may come from a clock that was ahead.
	return time.Unix(0, min(at, n.origin.UnixNano()))
}
