package machine

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/simbug"
)

// Errors returned by Restore.
var (
	// ErrBadCheckpoint means that a checkpoint's contents are invalid.
	ErrBadCheckpoint = errors.New("checkpoint is not usable")
	// ErrNewerCheckpoint means that a newer release wrote the checkpoint.
	ErrNewerCheckpoint = errors.New("checkpoint was written by a newer release: use that release or a later one with this data")
)

// A Source provides the buckets of a checkpoint.
type Source interface {
	// Each calls fn for every key-value pair in a bucket, in key order, and returns the first
	// error. A missing bucket counts as empty. The arguments of fn are valid only until fn returns.
	Each(bucket string, fn func(key, value []byte) error) error
}

// Restore returns the machine stored in src, which is a checkpoint or an etcd snapshot.
func Restore(cfg Config, src Source) (*Machine, error) {
	return restore(cfg, src, func(rev, compactRev int64) (int64, int64) { return rev, compactRev })
}

// RestoreAsNewCluster returns the initial state of a new cluster at index 0. The state has the
// given members, and the keys, leases and prefix quotas of src. Each setting comes from cfg if it
// is set there, and from src otherwise. The history ID keeps its Lineage part, and its History part
// is cleared. Enrollment tokens that have uses left are dropped.
//
// The argument bump is added to the revision. If markCompacted is set, all earlier revisions are
// marked compacted, so that clients of the old cluster cannot mistake a new revision for an old
// one.
func RestoreAsNewCluster(cfg Config, src Source, bump int64, markCompacted bool, members ...membership.Member) (*Machine, error) {
	if bump < 0 || bump > math.MaxInt64/2 {
		return nil, fmt.Errorf("%w: revision bump %d is out of range", ErrBadCheckpoint, bump)
	}
	m, err := restore(cfg, src, func(rev, compactRev int64) (int64, int64) {
		rev += bump
		if markCompacted {
			compactRev = rev
		}
		return rev, compactRev
	})
	if err != nil {
		return nil, err
	}
	fresh, err := New(cfg, members...)
	if err != nil {
		return nil, err
	}
	if m.settings, err = m.settings.merge(cfg.Settings.Encode()); err != nil {
		return nil, err
	}
	m.members, m.confState = fresh.members, fresh.confState
	m.members.SetMaxLearners(int(m.settings.MaxLearners))
	m.alarms, m.full, m.disputed, m.clusterVersion = nil, false, false, ""
	if m.level >= RightsSince {
		m.auth = m.auth.WithTokensSuspended()
	} else { // the state of a lower level, as in an old backup, cannot hold suspended tokens
		m.auth = m.auth.WithoutUnspentTokens()
	}
	m.history.History, m.advance = 0, pendingAdvance{}
	// The content hash stays, because the data is unchanged.
	m.index, m.term, m.hash, m.recent = 0, 0, 0, hashLog{}
	// Initialize the running hash from the restored data. The first hash check can then detect a
	// member that started with different data or with no data.
	v := m.kv.Publish()
	content, compactRev, rev, err := v.HashKV(0)
	if err != nil {
		return nil, err
	}
	m.hash.fold(effectRestored, uint64(rev), uint64(content))
	m.hash.fold(effectRestored, uint64(compactRev), uint64(m.leases.Len()))
	return m, nil
}

// A restorer collects the contents of a checkpoint's buckets.
type restorer struct {
	m          *Machine
	loader     *mvcc.Loader
	rev        int64
	compactRev int64
	members    []membership.Member
	removed    []uint64
	confState  *etcdConfState
	alarms     []RaisedAlarm
	auth       authLoader
	hash       runningHash
	quotas     []byte
	fromMuster bool // the checkpoint has a muster bucket
}

func restore(cfg Config, src Source, adjust func(rev, compactRev int64) (int64, int64)) (*Machine, error) {
	r := restorer{
		m: &Machine{
			log: cfg.logger(), loggedIn: cfg.LoggedIn, filling: cfg.Filling, leases: lease.NewTable(), settings: cfg.Settings.withDefaults(), maxLevel: cfg.maxLevel(), level: FirstLevel,
		},
		loader:     mvcc.NewLoader(),
		compactRev: -1,
	}
	if cfg.ChunkBytes > 0 {
		r.loader.SetChunkSize(cfg.ChunkBytes)
	}
	for _, b := range []struct {
		name string
		read func(k, v []byte) error
	}{
		{bucketMuster, r.readMuster}, // first, to reject an unknown format early
		{bucketAuth, r.auth.readSetting},
		{bucketUsers, r.auth.readUser},
		{bucketRoles, r.auth.readRole},
		{bucketMeta, r.readMeta},
		{bucketKey, r.readKey},
		{bucketLease, r.readLease},
		{bucketMembers, r.readMember},
		{bucketRemoved, r.readRemovedMember},
		{bucketCluster, r.readCluster},
		{bucketAlarm, r.readAlarm},
	} {
		if err := src.Each(b.name, b.read); err != nil {
			return nil, fmt.Errorf("bucket %q: %w", b.name, err)
		}
	}
	return r.finish(cfg, adjust)
}

// maxRevision is far above any real revision, and far below the int64 limit.
const maxRevision = 1 << 62

func (r *restorer) finish(cfg Config, adjust func(rev, compactRev int64) (int64, int64)) (_ *Machine, err error) {
	m := r.m
	// Check the revision both before and after calling adjust, because the addition in that
	// function could overflow.
	rev, compactRev := max(r.rev, r.compactRev), r.compactRev
	if rev <= maxRevision {
		rev, compactRev = adjust(rev, compactRev)
	}
	if rev > maxRevision {
		return nil, fmt.Errorf("%w: revision %d is too large", ErrBadCheckpoint, rev)
	}
	if m.kv, err = r.loader.Finish(rev, compactRev); err != nil {
		return nil, fmt.Errorf("bucket %q: %w", bucketKey, err)
	}
	// Rebuild the lease attachments from the keys' records.
	err = m.kv.Publish().RangeEach(mvcc.RangeOptions{Key: []byte{0}, End: []byte{0}}, func(rec mvcc.Record) bool {
		m.content.add(digest(rec))
		if id := rec.Lease(); id != 0 {
			if _, ok := m.leases.Lookup(id); ok {
				m.leases.Attach(rec.Key(), id)
			}
		}
		return true
	})
	if err != nil {
		return nil, fmt.Errorf("attaching keys to leases: %w", err)
	}
	if err := m.restoreQuotas(r.quotas); err != nil {
		return nil, err
	}
	if m.members, err = membership.NewSet(r.members, r.removed); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrBadCheckpoint, err)
	}
	m.members.SetMaxLearners(int(m.settings.MaxLearners))
	if r.confState != nil {
		m.confState = r.confState.raft()
	} else if fresh, err := New(cfg, r.members...); err == nil {
		m.confState = fresh.confState
	}
	if m.auth, err = r.auth.state(); err != nil {
		return nil, err
	}
	for _, a := range r.alarms {
		m.setAlarm(a, true)
	}
	if !r.fromMuster {
		m.full = m.alarms.has(pb.AlarmType_NOSPACE)
	}
	// Set the hash last, so that the changes made by the restore itself are not included in it.
	m.hash = r.hash
	m.recent.add(m.index, m.stateHash())
	return m, nil
}

func parseUint64(k, v []byte) (uint64, error) {
	if len(v) != 8 {
		return 0, fmt.Errorf("%w: %q has %d bytes instead of 8", ErrBadCheckpoint, k, len(v))
	}
	return binary.BigEndian.Uint64(v), nil
}

func (r *restorer) readMuster(k, v []byte) error {
	r.fromMuster = true
	m := r.m
	switch string(k) {
	case musterFormat:
		n, err := parseUint64(k, v)
		if err == nil && n != musterFormatVersion {
			err = fmt.Errorf("%w: the checkpoint has format %d, but this release reads format %d", ErrNewerCheckpoint, n, musterFormatVersion)
		}
		return err
	case musterHash:
		if len(v) != 16 {
			return fmt.Errorf("%w: %q has %d bytes instead of 16", ErrBadCheckpoint, k, len(v))
		}
		if version := binary.BigEndian.Uint64(v); version != hashVersion {
			return fmt.Errorf("%w: the checkpoint has hash version %d, but this release uses version %d", ErrNewerCheckpoint, version, hashVersion)
		}
		r.hash = runningHash(binary.BigEndian.Uint64(v[8:]))
	case musterLevel:
		n, err := parseUint64(k, v)
		if err == nil && n > uint64(m.maxLevel) {
			err = fmt.Errorf("%w: the checkpoint has feature level %d, but this release supports only up to %d", ErrNewerCheckpoint, n, m.maxLevel)
		}
		m.level = max(FirstLevel, Level(n))
		return err
	case musterHistory:
		id, err := parseHistory(k, v)
		m.history = id
		return err
	case musterAdvance:
		n, err := parseUint64(k, v)
		m.advance = pendingAdvance{due: true, backupTime: int64(n)}
		return err
	case musterMaxTime:
		n, err := parseUint64(k, v)
		m.maxTime = int64(n)
		return err
	case musterRevision:
		n, err := parseUint64(k, v)
		r.rev = max(r.rev, int64(n))
		return err
	case musterSettings:
		if simbug.On(simbug.SettingsLost) {
			return nil
		}
		s, err := m.settings.merge(v)
		m.settings = s
		return err
	case musterReserve:
		n, err := parseUint64(k, v)
		m.reserve.spent = int64(min(n, math.MaxInt64/2))
		return err
	case musterQuotas:
		r.quotas = bytes.Clone(v)
	case musterFull:
		m.full = true
	case musterDisputed:
		m.disputed = true
	default:
		if name, ok := bytes.CutPrefix(k, []byte(musterEnrollment)); ok && m.maxLevel >= EnrollmentSince {
			r.auth.readEnrollment(name, v)
			return nil
		}
		return fmt.Errorf("%w: unknown key %q", ErrNewerCheckpoint, k)
	}
	return nil
}

func (r *restorer) readMeta(k, v []byte) (err error) {
	m := r.m
	switch string(k) {
	case metaIndex:
		if m.index, err = parseUint64(k, v); err == nil && m.index > math.MaxInt64 {
			err = fmt.Errorf("%w: index %d is too large", ErrBadCheckpoint, m.index)
		}
	case metaTerm:
		m.term, err = parseUint64(k, v)
	case metaFinished, metaScheduled:
		// If etcd scheduled a compaction but did not finish it, treat it as finished. Clients can
		// no longer read those revisions in either case.
		main, _, _, err := parseRevisionKey(v)
		r.compactRev = max(r.compactRev, main)
		return err
	case metaConfState:
		r.confState = new(etcdConfState)
		if err := json.Unmarshal(v, r.confState); err != nil {
			return fmt.Errorf("%w: %q: %w", ErrBadCheckpoint, k, err)
		}
	}
	return err
}

func (r *restorer) readKey(k, v []byte) error {
	main, sub, tombstone, err := parseRevisionKey(k)
	if err != nil {
		return err
	}
	r.rev = max(r.rev, main)
	return r.loader.Add(main, sub, tombstone, v)
}

func (r *restorer) readLease(_, v []byte) error {
	var l lease.Lease
	if err := parseInts(v, &l.ID, &l.TTL, &l.Remaining, &l.Suspect); err != nil {
		return err
	}
	if !r.fromMuster {
		// Leases restored from etcd's data start with their full TTL.
		l.Remaining, l.Suspect = 0, 0
	}
	if err := r.m.leases.Restore(l); err != nil {
		return fmt.Errorf("%w: %w", ErrBadCheckpoint, err)
	}
	if l.Suspect != 0 {
		r.m.suspects++
	}
	r.m.content.add(leaseDigest(l))
	return nil
}

func (r *restorer) readMember(k, v []byte) error {
	var member membership.Member
	id, err := membership.ParseID(string(k))
	if err == nil {
		err = json.Unmarshal(v, &member)
	}
	if err != nil {
		return fmt.Errorf("%w: %q: %w", ErrBadCheckpoint, k, err)
	}
	member.ID = id
	r.members = append(r.members, member)
	return nil
}

func (r *restorer) readRemovedMember(k, _ []byte) error {
	id, err := membership.ParseID(string(k))
	if err != nil {
		return fmt.Errorf("%w: %w", ErrBadCheckpoint, err)
	}
	if simbug.On(simbug.RemovedForgotten) {
		return nil
	}
	r.removed = append(r.removed, id)
	return nil
}

func (r *restorer) readCluster(k, v []byte) error {
	if string(k) != clusterVersionKey {
		return nil
	}
	if _, err := parseVersion(string(v)); err != nil {
		return fmt.Errorf("%w: %w", ErrBadCheckpoint, err)
	}
	if isNewerVersion(string(v)) {
		return fmt.Errorf("%w: the checkpoint has cluster version %s, but this release supports only up to %s", ErrNewerCheckpoint, v, Latest.EtcdVersion())
	}
	r.m.clusterVersion = string(v)
	return nil
}

func (r *restorer) readAlarm(k, _ []byte) error {
	var a pb.AlarmMember
	if err := proto.Unmarshal(k, &a); err != nil {
		return fmt.Errorf("%w: %q: %w", ErrBadCheckpoint, k, err)
	}
	r.alarms = append(r.alarms, RaisedAlarm{Member: a.MemberID, Type: a.Alarm})
	return nil
}
