package machine

import (
	"math/bits"

	"github.com/cespare/xxhash/v2"

	"github.com/musterhq/muster/core/lease"
)

// hashVersion identifies the definition of the running hash. It must change whenever an effect is
// added, removed or hashed differently, unless the effect occurs only at a new feature level.
// Likewise, stateVersion identifies the definition of View.Hash, which includes the running hash.
// Members compare only hashes of the same version.
const (
	hashVersion  = 1
	stateVersion = 2
)

// runningHash is a hash chain over the effects of all commands. Hashing the commands themselves
// would not detect divergence, because raft delivers the same commands to all members. An effect is
// a tag and two numbers:
//
//	tag             first              second
//	effectPut       revision           xxhash64 of the record (key, value, lease and versions)
//	effectDelete    revision           xxhash64 of the tombstone
//	effectCompact   compact revision   0
//	effectRejected  kind               errorCode of the error
//	effectGrant     lease ID           TTL
//	effectRevoke    lease ID           0
//	effectRemaining lease ID           remaining TTL
//	effectAlarm     member             type, +256 when it is raised
//	effectMember    member             xxhash64 of its encoding, 0 when removed
//	effectSettings  0                  xxhash64 of their encoding
//	effectVersion   0                  xxhash64 of the version
//	effectLevel     feature level      0
//	effectAuth      auth revision      checksum of users and roles
//	effectSuspect   lease ID           end of the suspicion, 0 when it is lifted
//	effectHistory   lineage            history
//	effectQuota     xxhash64 of prefix digest of limits and usage, 0 when removed
//	effectEnroll    auth revision      checksum of users, roles and enrollment tables
//	effectRestored  revision           HashKV of the snapshot that a new cluster starts from
//	effectRestored  compact revision   number of leases
//
// Entry boundaries are not effects, so batching does not change the hash.
type runningHash uint64

const (
	effectPut uint64 = iota + 1
	effectDelete
	effectCompact
	effectRejected
	effectGrant
	effectRevoke
	effectRemaining
	effectAlarm
	effectMember
	effectSettings
	effectVersion
	effectRestored
	effectLevel
	effectAuth
	effectSuspect
	effectHistory
	effectQuota
	effectEnroll
)

// fold mixes one effect into the hash. Each round is invertible in both the previous hash and the
// input, so folding the same effect into two different hashes never makes them equal.
func (h *runningHash) fold(tag, first, second uint64) {
	x := uint64(*h)
	x = round(x, tag)
	x = round(x, first)
	*h = runningHash(round(x, second))
}

func round(h, x uint64) uint64 {
	const prime1, prime2 = 0x9E3779B185EBCA87, 0xC2B2AE3D27D4EB4F
	return bits.RotateLeft64(h+x*prime2, 31)*prime1 + prime2
}

func digest(b []byte) uint64 { return xxhash.Sum64(b) }

// contentHash is the sum of the digests of all live records, leases and prefix quotas. Users and
// roles have a separate sum.
//
// The running hash shows that members performed the same changes, but after a restart it is simply
// read from the checkpoint. The content hash is recomputed from the checkpoint's data, so it also
// detects data that does not match the commands that the member applied, such as a file copied from
// another member. Neither hash covers superseded versions of keys; HashKV does.
type contentHash uint64

func (c *contentHash) add(d uint64)    { *c += contentHash(d) }
func (c *contentHash) remove(d uint64) { *c -= contentHash(d) }

func leaseDigest(l lease.Lease) uint64 {
	d := round(round(round(0, uint64(l.ID)), uint64(l.TTL)), uint64(l.Remaining))
	if l.Suspect != 0 {
		d = round(d, uint64(l.Suspect))
	}
	return d
}

// stateHash returns the hash that members compare.
func (m *Machine) stateHash() uint64 {
	return round(uint64(m.hash), uint64(m.content)+m.auth.Sum())
}

// Checked is the result of a HashCheck: this member's hash at the index that the leader named.
type Checked struct {
	Index, Hash uint64
	Differs     bool // the hash differs from the leader's
}

// keepChecks is the number of recent hash checks whose results are kept. A member needs them to
// compare its own hash with the majority's hash in a later HashVerdict command.
const keepChecks = 8

func (m *Machine) recordCheck(c Checked) {
	if len(m.checks) == keepChecks {
		m.checks = m.checks[1:]
	}
	m.checks = append(m.checks, c)
	m.newChecks = append(m.newChecks, c)
}

// TakeChecks returns and clears the results of the hash checks since the last call. They accumulate
// until it is called.
func (m *Machine) TakeChecks() []Checked {
	f := m.newChecks
	m.newChecks = nil
	return f
}

// hashAt returns this member's hash at the index of a recent check.
func (m *Machine) hashAt(index uint64) (uint64, bool) {
	for _, c := range m.checks {
		if c.Index == index {
			return c.Hash, true
		}
	}
	return 0, false
}

// hashLog records the hash at the end of each recent log entry, so that a hash check can refer to
// an index below the applied index.
type hashLog struct {
	ring [1024]indexedHash // indexed by entry index modulo the length
}

type indexedHash struct{ index, hash uint64 }

func (l *hashLog) add(index, hash uint64) {
	l.ring[index%uint64(len(l.ring))] = indexedHash{index, hash}
}

func (l *hashLog) at(index uint64) (uint64, bool) {
	e := l.ring[index%uint64(len(l.ring))]
	return e.hash, e.index == index && index != 0
}
