package machine

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/identity/historyid"
)

// HistorySince is the feature level from which a cluster has a history ID.
const HistorySince Level = 3

// These constants determine the result of BeginHistory, so they must never change.
const (
	// clockEpoch is 2026-01-01T00:00:00Z in Unix nanoseconds.
	clockEpoch = 1_767_225_600 * int64(time.Second)
	// revisionPeriod is the time, in nanoseconds, that corresponds to one revision when a revision
	// is derived from the clock. It gives 100,000 revisions for each second since clockEpoch.
	revisionPeriod = int64(10 * time.Microsecond)
	// maxClockRevision is the highest revision that is derived from the clock; it corresponds to a
	// time in 2054. It stays well below 10^14, the first integer that Lua clients print inexactly.
	maxClockRevision = 90_000_000_000_000
	// FallbackBump is added to the revision of a restored cluster if the clock is unusable.
	FallbackBump = 1_000_000_000
)

// pendingAdvance records that BeginHistory must advance the revision of a restored cluster.
type pendingAdvance struct {
	due        bool
	backupTime int64 // MaxTime of the restored data; 0 if it came from etcd
}

// EncodeBeginHistory returns the body of a BeginHistory command. Both parts of id must be nonzero.
func EncodeBeginHistory(id historyid.ID) []byte {
	return pbwire.AppendInt(pbwire.AppendInt(nil, 1, int64(id.Lineage)), 2, int64(id.History))
}

// AdvanceAtBegin makes the first BeginHistory advance the revision beyond any revision used by the
// original cluster or by an earlier restore of the same data. Call it on the result of
// RestoreAsNewCluster. It raises the feature level to HistorySince, the first whose checkpoints can
// store the pending advance.
func (m *Machine) AdvanceAtBegin() {
	m.level = max(m.level, HistorySince)
	m.advance = pendingAdvance{due: true, backupTime: m.maxTime}
}

// applyBeginHistory sets the cluster's history ID. A restored cluster keeps the Lineage part of its
// previous ID. Only the first such command has an effect.
func (m *Machine) applyBeginHistory(body []byte, now int64, want bool) ([]byte, error) {
	var lineage, history int64
	if err := parseInts(body, &lineage, &history); err != nil {
		return nil, err
	}
	if lineage == 0 || history == 0 {
		return nil, fmt.Errorf("%w: incomplete history ID", ErrMalformed)
	}
	if m.history.Known() {
		return emptyReply(want), nil
	}
	if m.history.Lineage == 0 {
		m.history.Lineage = uint64(lineage)
	}
	m.history.History = uint64(history)
	m.hash.fold(effectHistory, m.history.Lineage, m.history.History)
	if m.advance.due {
		m.advanceRevision(now)
	}
	m.log.Info("the cluster's history ID was set", "history", m.history.String(), "revision", m.kv.Rev())
	return emptyReply(want), nil
}

// advanceRevision moves a restored cluster to its first revision and compacts the earlier ones.
func (m *Machine) advanceRevision(now int64) {
	start := firstRevision(m.kv.Rev(), m.advance.backupTime, now)
	if simbug.On(simbug.HistoryIgnored) {
		start = 0
	}
	if start <= m.kv.Rev() {
		start = m.kv.Rev() + FallbackBump
		m.log.Warn("the starting revision computed from the leader's clock is not above the backup's revision, so a second restore may repeat revisions; "+
			"check the clock, or restore with --bump-revision", "clock", time.Unix(0, now).UTC(), "revision", start)
	}
	m.kv.SkipTo(start)
	m.advance, m.compacting = pendingAdvance{}, start
	m.hash.fold(effectCompact, uint64(start), 0)
}

// firstRevision returns the revision at which a restored cluster starts. The argument now is the
// time of the restore; rev and backupTime are the revision and time of the backup. The result grows
// with the clock faster than a cluster can write, so each restore starts above the revisions of all
// earlier restores. A result of rev or less means that the clock is unusable.
func firstRevision(rev, backupTime, now int64) int64 {
	start := clockRevision(now)
	// The backup's revision can be higher than the revision derived from the backup's time, for
	// example after a large --bump-revision. Add the difference to the new revision.
	if then := clockRevision(backupTime); then > 0 && start > then {
		start += max(rev-then, 0)
	}
	return min(start, maxClockRevision)
}

// clockRevision converts a time in Unix nanoseconds to a revision. It returns 0 if the time is
// implausible. For a time in the far future it does not return maxClockRevision, because that would
// leave no higher revision for later restores.
func clockRevision(t int64) int64 {
	if t < clockEpoch || (t-clockEpoch)/revisionPeriod > maxClockRevision {
		return 0
	}
	return (t - clockEpoch) / revisionPeriod
}

// historyPairs returns the checkpoint entries for the history ID and for a pending revision
// advance. There are none below the feature level HistorySince.
func (v *View) historyPairs() (p pairs) {
	if v.History != (historyid.ID{}) {
		p = append(p, pair{musterHistory, append(be64(v.History.Lineage), be64(v.History.History)...)})
	}
	if v.advance.due {
		p = append(p, pair{musterAdvance, be64(uint64(v.advance.backupTime))})
	}
	return p
}

func parseHistory(k, v []byte) (historyid.ID, error) {
	if len(v) != 16 {
		return historyid.ID{}, fmt.Errorf("%w: %q has %d bytes instead of 16", ErrBadCheckpoint, k, len(v))
	}
	return historyid.ID{Lineage: binary.BigEndian.Uint64(v), History: binary.BigEndian.Uint64(v[8:])}, nil
}
