package node

import (
	"maps"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
)

// hashChecker determines which members have diverged when their state hashes differ.
//
// Once a second the leader proposes its hash, and each member compares that hash with its own
// (machine.HashCheck). A member with a different hash reports it to the leader. The leader then
// collects the hashes of all members and proposes a verdict: a log entry that names the diverged
// members. The hash of a majority of the voters is considered correct. Members with any other hash
// stop, even the leader. A verdict therefore never causes a loss of quorum.
//
// If no hash has a majority, the correct state is unknown. The leader then proposes an undecided
// verdict, which raises the CORRUPT alarm. The alarm lasts until a check finds a majority, as it
// may once another voter comes up or the operator removes one. Until then a check runs every ten
// seconds, even without writes. These checks never clear an alarm that was raised manually.
type hashChecker struct {
	*base
	contacts *contacts

	checked []machine.Checked // this member's hashes at recent checks
	differs bool              // this member's hash differed from the leader's at the last check
	// nextReport is the time at which to report a hash mismatch again. The report is repeated
	// because it may have been lost, and without writes no new check would run.
	nextReport time.Duration

	// The remaining fields are used on the leader.
	checkedAt uint64 // applied index of the last hash check
	index     uint64 // index whose hashes are being collected, or 0
	began     time.Duration
	hashes    map[uint64]uint64 // reported hashes, by member ID
	// hasVerdict is set once a verdict has been proposed for the hashes being collected. A verdict
	// is the log entry that names the diverged members.
	hasVerdict bool
	// Members that were reported as diverged at the log index in the field index.
	diverged []uint64

	verdictIndex   uint64   // log index that the last proposed verdict is about
	verdictMembers []uint64 // members named in the last verdict; their late reports are ignored
}

// disputeTimeout is how long the leader waits for the members' hashes.
const disputeTimeout = 10 * time.Second

func (d *hashChecker) end() { d.index, d.hashes, d.hasVerdict, d.diverged = 0, nil, false, nil }

func (d *hashChecker) ownHash(index uint64) (uint64, bool) {
	for _, c := range d.checked {
		if c.Index == index {
			return c.Hash, true
		}
	}
	return 0, false
}

// forgetChecks drops the recorded hashes. It is called when a checkpoint replaces the state.
func (d *hashChecker) forgetChecks() { d.checked, d.differs = nil, false }

// proposeHashCheck proposes a hash check if entries were applied since the last one.
func (d *hashChecker) proposeHashCheck(v *machine.View) {
	if d.advanceDispute(v) || v.Index == d.checkedAt && !d.recheckDue(v) || len(v.Members) == 1 && !v.Disputed {
		return
	}
	if d.proposeInternal(machine.HashCheck, machine.EncodeHashCheck(v.Index, v.Hash)) != 0 {
		d.checkedAt = v.Index + 1 // add one, because the proposed check is itself a log entry
	}
}

// noteChecked records the results of applied hash checks and reports mismatches.
func (d *hashChecker) noteChecked(found []machine.Checked) {
	const keep = 8
	for _, c := range found {
		if d.checked = append(d.checked, c); len(d.checked) > keep {
			d.checked = d.checked[1:]
		}
		if c.Differs && !d.differs {
			d.nextReport = d.now + d.cfg.CheckEvery
		}
		d.differs = c.Differs
		// While the CORRUPT alarm is raised, the leader reports its hash even if it matches. That
		// starts collecting the members' hashes, which may find a majority and clear the alarm.
		if c.Differs || d.established && d.cfg.View().Disputed {
			d.reportHash(c.Index)
		}
	}
}

// repeatReports resends this member's mismatched hashes to the leader. It stops once a later check
// matches, or once the leader's verdict (the log entry that names the diverged members) is applied.
// It reports every index that had a mismatch, because the leader may not have applied the latest
// ones.
func (d *hashChecker) repeatReports() {
	if !d.differs || d.now < d.nextReport || d.cfg.View().Disputed {
		return
	}
	d.nextReport = d.now + d.cfg.CheckEvery
	for _, c := range d.checked {
		if c.Differs {
			d.reportHash(c.Index)
		}
	}
}

// reportHash sends the leader this member's hash at the given log index. If this member has become
// the leader since the check was proposed, it records the hash directly.
func (d *hashChecker) reportHash(index uint64) {
	if h, ok := d.ownHash(index); ok && d.established {
		d.recordHash(d.cfg.ID, index, h)
		return
	}
	d.sendHash(d.leader, index)
}

func (d *hashChecker) sendHash(to, index uint64) {
	if h, ok := d.ownHash(index); ok && to != 0 && to != d.cfg.ID {
		d.send(to, &Message{kind: msgHash, content: &content{seq: index, hash: h}})
	}
}

func (d *hashChecker) receiveHash(from uint64, m *Message) {
	if d.established {
		d.recordHash(from, m.seq, m.hash)
	}
}

// recordHash records a member's hash. The first report for an index makes the leader request the
// hashes of all other members.
func (d *hashChecker) recordHash(from, index, hash uint64) {
	if index == d.verdictIndex && slices.Contains(d.verdictMembers, from) {
		return
	}
	own, known := d.ownHash(index)
	if !known || d.index != 0 && d.index != index {
		d.checkedAt = 0 // force another check, even without writes
		return
	}
	if d.index == 0 {
		d.index, d.began = index, d.now
		d.hashes = map[uint64]uint64{d.cfg.ID: own}
		d.requestHashes(d.cfg.View())
	}
	d.hashes[from] = hash
	d.proposeVerdict(d.cfg.View())
}

func (d *hashChecker) requestHashes(v *machine.View) {
	for _, m := range v.Members {
		if _, reported := d.hashes[m.ID]; !reported {
			d.send(m.ID, &Message{kind: msgHashRequest, content: &content{seq: d.index}})
		}
	}
}

// proposeVerdict proposes a verdict, which is the log entry that names the diverged members. It
// proposes one as soon as a majority of the voters has the same hash, and another whenever a
// further diverged member is found. It returns true if a majority agrees and no member has
// diverged.
func (d *hashChecker) proposeVerdict(v *machine.View) (agreed bool) {
	right, ok := majority(v.ConfState.GetVoters(), d.hashes)
	if !ok {
		return false
	}
	var wrong []uint64
	for _, id := range slices.Sorted(maps.Keys(d.hashes)) {
		if d.hashes[id] != right && !slices.Contains(d.diverged, id) {
			wrong = append(wrong, id)
		}
	}
	if len(wrong) == 0 && (d.hasVerdict || !v.Disputed) {
		return !d.hasVerdict
	}
	if d.proposeInternal(machine.HashVerdict, machine.Verdict{Index: d.index, Hash: right, Diverged: wrong}.Encode()) != 0 {
		d.hasVerdict = true
		d.diverged = append(d.diverged, wrong...)
		d.verdictIndex, d.verdictMembers = d.index, d.diverged
	}
	return false
}

// majority returns the hash that more than half of the voters have, if any.
func majority(voters []uint64, hashes map[uint64]uint64) (uint64, bool) {
	votes := map[uint64]int{}
	for _, id := range voters {
		if h, reported := hashes[id]; reported {
			if votes[h]++; votes[h] > len(voters)/2 {
				return h, true
			}
		}
	}
	return 0, false
}

// advanceDispute continues collecting the members' hashes after a mismatch. It returns true if the
// collection is still in progress, in which case no new check may start. It is called once per
// check interval.
func (d *hashChecker) advanceDispute(v *machine.View) bool {
	if d.index == 0 {
		return false
	}
	if d.now-d.began >= disputeTimeout || d.hasVerdict {
		if !d.hasVerdict {
			d.checkedAt = 0 // force a new check, because some members have no hash for the last one
		}
		d.end()
		return false
	}
	agreed := d.proposeVerdict(v) // retry, in case raft dropped the proposal
	d.requestHashes(v)
	if !d.allHeardFrom(v) {
		return true
	}
	if _, ok := majority(v.ConfState.GetVoters(), d.hashes); !ok {
		d.alarmCorrupt(v)
		d.end() // give up for now; another voter may respond to the next check
	} else if agreed {
		d.end()
	}
	return true
}

// recheckDue reports whether a new hash check is due because the last check found no majority.
func (d *hashChecker) recheckDue(v *machine.View) bool {
	return v.Disputed && d.now >= d.began+disputeTimeout
}

// allHeardFrom reports whether every reachable voter has reported its hash.
func (d *hashChecker) allHeardFrom(v *machine.View) bool {
	for _, id := range v.ConfState.GetVoters() {
		_, reported := d.hashes[id]
		if at, heard := d.contacts.lastHeard[id]; !reported && heard && d.now-at < d.cfg.ElectionTimeout {
			return false
		}
	}
	return true
}

// alarmCorrupt proposes an entry saying that no hash has a majority. That entry raises the CORRUPT
// alarm, which blocks reads and writes.
func (d *hashChecker) alarmCorrupt(v *machine.View) {
	if v.HasAlarm(pb.AlarmType_CORRUPT) {
		return
	}
	reported := slices.Sorted(maps.Keys(d.hashes))
	d.proposeInternal(machine.HashVerdict, machine.Verdict{Index: d.index, Diverged: reported, Undecided: true}.Encode())
}
