package machine

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"iter"
	"slices"
	"strings"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/base/simbug"
)

// A checkpoint uses etcd's bucket and key names, so that it is a valid etcd snapshot. The
// additional bucket "muster" holds the state that etcd's schema has no place for.
const (
	bucketAlarm   = "alarm"
	bucketAuth    = "auth"
	bucketRoles   = "authRoles"
	bucketUsers   = "authUsers"
	bucketCluster = "cluster"
	bucketKey     = "key"
	bucketLease   = "lease"
	bucketMembers = "members"
	bucketRemoved = "members_removed"
	bucketMeta    = "meta"
	bucketMuster  = "muster"

	metaIndex          = "consistent_index"
	metaTerm           = "term"
	metaConfState      = "confState"
	metaFinished       = "finishedCompactRev"
	metaScheduled      = "scheduledCompactRev"
	metaStorageVersion = "storageVersion"

	clusterVersionKey   = "clusterVersion"
	clusterDowngradeKey = "downgrade"

	authEnabledKey  = "authEnabled"
	authRevisionKey = "authRevision"

	musterFormat   = "format" // format version of this bucket only
	musterFull     = "full"
	musterDisputed = "disputed"
	// Holds the version of the hash function, followed by the running hash.
	musterHash    = "hash"
	musterHistory = "history" // the history ID, stored as its Lineage followed by its History
	// musterAdvance is the key that holds the time of the backup. It exists only until a restored
	// cluster has advanced its revision.
	musterAdvance  = "advance"
	musterLevel    = "level"
	musterMaxTime  = "maxTime"
	musterQuotas   = "quotas" // output of EncodeQuotas
	musterReserve  = "reserve"
	musterRevision = "revision"
	musterSettings = "settings"
	// musterEnrollment is the prefix of the keys that hold auth.State.EnrollmentRecords.
	musterEnrollment = "enrollment/"

	musterFormatVersion = 1
	// storageVersion is the etcd version that a checkpoint declares as its storage version. It is
	// the first etcd version that checks this field. Later versions have the same schema.
	storageVersion = "3.6.0"
)

// A Bucket is one bucket of a checkpoint, with its pairs in key order. Pairs may be iterated more
// than once. Each key and value is valid until the next pair.
type Bucket struct {
	Name  string
	Pairs iter.Seq2[[]byte, []byte]
}

// Buckets returns the whole state as checkpoint buckets, sorted by name.
func (v *View) Buckets() ([]Bucket, error) {
	members, removed, err := v.memberPairs()
	if err != nil {
		return nil, err
	}
	meta, err := v.metaPairs()
	if err != nil {
		return nil, err
	}
	alarms := make(pairs, 0, len(v.Alarms))
	for _, a := range v.Alarms {
		if simbug.On(simbug.AlarmsLost) {
			break
		}
		alarms = append(alarms, pair{string(a.encode()), nil})
	}
	cluster := pairs{{clusterDowngradeKey, []byte(`{"target-version":"","enabled":false}`)}}
	if v.ClusterVersion != "" {
		cluster = append(cluster, pair{clusterVersionKey, []byte(v.ClusterVersion)})
	}
	auth, users, roles := v.authPairs()
	muster := pairs{
		{musterFormat, be64(musterFormatVersion)},
		{musterHash, append(be64(hashVersion), be64(uint64(v.running))...)},
		{musterMaxTime, be64(uint64(v.MaxTime))},
		{musterRevision, be64(uint64(v.KV.Rev()))},
		{musterSettings, v.Settings.Encode()},
	}
	if v.Level > FirstLevel { // a checkpoint without the key is at the first level
		muster = append(muster, pair{musterLevel, be64(uint64(v.Level))})
	}
	muster = append(muster, v.historyPairs()...)
	muster = append(muster, v.enrollmentPairs()...)
	if len(v.Quotas) > 0 {
		muster = append(muster, pair{musterQuotas, EncodeQuotas(v.Quotas...)})
	}
	if v.Disputed {
		muster = append(muster, pair{musterDisputed, []byte{1}})
	}
	if v.reserved > 0 {
		muster = append(muster, pair{musterReserve, be64(uint64(v.reserved))})
	}
	if v.full {
		muster = append(muster, pair{musterFull, []byte{1}})
	}
	return []Bucket{
		{bucketAlarm, alarms.sorted()},
		{bucketAuth, auth.sorted()},
		{bucketRoles, roles.sorted()},
		{bucketUsers, users.sorted()},
		{bucketCluster, cluster.sorted()},
		{bucketKey, v.keyPairs},
		{bucketLease, v.leasePairs},
		{bucketMembers, members.sorted()},
		{bucketRemoved, removed.sorted()},
		{bucketMeta, meta.sorted()},
		{bucketMuster, muster.sorted()},
	}, nil
}

type pair struct {
	key   string
	value []byte
}

type pairs []pair

func (p pairs) sorted() iter.Seq2[[]byte, []byte] {
	slices.SortFunc(p, func(a, b pair) int { return strings.Compare(a.key, b.key) })
	return func(yield func(k, v []byte) bool) {
		for _, e := range p {
			if !yield([]byte(e.key), e.value) {
				return
			}
		}
	}
}

func be64(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

// revisionKey appends to b a key for the bucket named "key". The key consists of the main revision,
// '_', the sub revision and, for a tombstone, 't'.
func revisionKey(b []byte, main, sub int64, tombstone bool) []byte {
	b = binary.BigEndian.AppendUint64(b, uint64(main))
	b = append(b, '_')
	b = binary.BigEndian.AppendUint64(b, uint64(sub))
	if tombstone {
		b = append(b, 't')
	}
	return b
}

const revisionKeySize = 17

func parseRevisionKey(b []byte) (main, sub int64, tombstone bool, err error) {
	tombstone = len(b) == revisionKeySize+1 && b[revisionKeySize] == 't'
	if len(b) != revisionKeySize && !tombstone || b[8] != '_' {
		return 0, 0, false, fmt.Errorf("%w: key %x in bucket %q is not a revision", ErrBadCheckpoint, b, bucketKey)
	}
	return int64(binary.BigEndian.Uint64(b)), int64(binary.BigEndian.Uint64(b[9:])), tombstone, nil
}

func (v *View) keyPairs(yield func(k, v []byte) bool) {
	buf := make([]byte, 0, revisionKeySize+1)
	v.KV.Dump(func(main, sub int64, tombstone bool, r mvcc.Record) bool {
		return yield(revisionKey(buf[:0], main, sub, tombstone), r)
	})
}

func (v *View) leasePairs(yield func(k, v []byte) bool) {
	key, value := make([]byte, 0, 8), make([]byte, 0, 44)
	v.Leases.Each(func(l lease.Lease) bool {
		if simbug.On(simbug.RemainingLost) {
			l.Remaining = 0
		}
		b := pbwire.AppendInt(pbwire.AppendInt(value[:0], 1, l.ID), 2, l.TTL)
		b = pbwire.AppendInt(b, 3, l.Remaining)
		if simbug.On(simbug.SuspectForgotten) {
			l.Suspect = 0
		}
		b = pbwire.AppendInt(b, 4, l.Suspect) // a Muster extension that etcd ignores
		return yield(binary.BigEndian.AppendUint64(key, uint64(l.ID)), b)
	})
}

func (v *View) memberPairs() (members, removed pairs, err error) {
	for _, m := range v.Members {
		b, err := json.Marshal(m)
		if err != nil {
			return nil, nil, fmt.Errorf("member %s: %w", membership.FormatID(m.ID), err)
		}
		members = append(members, pair{membership.FormatID(m.ID), b})
	}
	for _, id := range v.RemovedMembers {
		removed = append(removed, pair{membership.FormatID(id), []byte("removed")})
	}
	return members, removed, nil
}

// etcdConfState is raftpb.ConfState as etcd writes it.
type etcdConfState struct {
	Voters         []uint64 `json:"voters,omitempty"`
	Learners       []uint64 `json:"learners,omitempty"`
	VotersOutgoing []uint64 `json:"voters_outgoing,omitempty"`
	LearnersNext   []uint64 `json:"learners_next,omitempty"`
	AutoLeave      bool     `json:"auto_leave"`
}

func (v *View) metaPairs() (pairs, error) {
	cs := v.ConfState
	confState, err := json.Marshal(etcdConfState{
		Voters: cs.GetVoters(), Learners: cs.GetLearners(), VotersOutgoing: cs.GetVotersOutgoing(),
		LearnersNext: cs.GetLearnersNext(), AutoLeave: cs.GetAutoLeave(),
	})
	if err != nil {
		return nil, fmt.Errorf("conf state: %w", err)
	}
	index := v.Index
	if simbug.On(simbug.IndexAhead) {
		index++
	}
	// Keep the index above 0, which would be rejected outright.
	if simbug.On(simbug.IndexBehind) && index > 1 {
		index--
	}
	meta := pairs{
		{metaConfState, confState},
		{metaStorageVersion, []byte(storageVersion)},
		{metaIndex, be64(index)},
		{metaTerm, be64(v.Term)},
	}
	if rev := v.KV.CompactRev(); rev >= 0 {
		meta = append(meta,
			pair{metaFinished, revisionKey(nil, rev, 0, false)},
			pair{metaScheduled, revisionKey(nil, rev, 0, false)})
	}
	return meta, nil
}

func (c etcdConfState) raft() *raftpb.ConfState {
	return &raftpb.ConfState{
		Voters: c.Voters, Learners: c.Learners, VotersOutgoing: c.VotersOutgoing,
		LearnersNext: c.LearnersNext, AutoLeave: &c.AutoLeave,
	}
}
