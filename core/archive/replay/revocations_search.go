package replay

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/historyid"
)

// A revocationSearch collects the revocations that follow a restored state. The log also holds the
// commands that the cluster refused, so the search applies those that change users and identities.
// It applies no others, so it keeps no second copy of the data.
type revocationSearch struct {
	*reader
	res   Result
	found []Revocation
	// enrolled holds the keys of hosts and links that have enrolled where the log has no gap.
	enrolled map[auth.HostKey]bool
	// newest holds, for each history that continues after the restored state, its last timeline.
	newest map[historyid.ID]*laterLog
}

func newRevocationSearch(r *reader, res Result) *revocationSearch {
	return &revocationSearch{
		reader: r, res: res, enrolled: map[auth.HostKey]bool{}, newest: map[historyid.ID]*laterLog{},
	}
}

// A laterLog is the part of a timeline that follows the restored state. In the same history, it
// starts at an index. Another history has its own indexes, so there it starts at a time.
type laterLog struct {
	*archive.Timeline
	index uint64
	time  int64

	// state holds the users and identities after the entry known, unless hasGap is set. It then
	// lacks entries that no base has made up for yet.
	state     *auth.State
	known     uint64
	hasGap    bool
	hasRights bool // the feature level is at least machine.RightsSince
	// found holds the timeline's revocations. Those from the position certain on follow a gap, so
	// the cluster may have refused them.
	found   []Revocation
	certain int
}

func (l *laterLog) continueFrom(v *machine.View, index uint64) {
	l.state, l.hasRights = v.Auth, v.Level >= machine.RightsSince
	l.known, l.hasGap = max(l.known, index), false
}

func (s *revocationSearch) run(ctx context.Context) error {
	c, err := s.vault.Catalog(ctx)
	if err != nil {
		return err
	}
	history := s.res.View.History
	if own := c.Timeline(s.res.Base.Timeline); own != nil {
		history = cmp.Or(history, own.History)
	}
	for _, t := range c.Timelines {
		l := &laterLog{Timeline: t}
		switch {
		case t.Name == s.res.Base.Timeline || t.History == history:
			l.index = s.res.View.Index // the restore may have stopped inside this entry
		case t.History.Lineage == history.Lineage:
			l.time = s.res.Time.UnixNano()
		default:
			continue
		}
		l.continueFrom(s.res.View, l.index)
		if err := s.searchTimeline(ctx, l); err != nil {
			return err
		}
		s.found = append(s.found, l.found...)
		if last := s.newest[t.History]; last == nil || l.known > last.known {
			s.newest[t.History] = l
		}
	}
	for _, m := range c.Vanished {
		s.noteUnread(m)
	}
	return nil
}

func (s *revocationSearch) noteUnread(err error) {
	s.notef("later revocations may be missing, so check 'muster ctl identity list' after the restore: %v", err)
}

// objects returns what the search must read. In another history, that starts at the last base before
// the restored moment, which gives the state that the later commands apply to.
func (l *laterLog) objects() ([]archive.Base, []archive.Segment) {
	bases := slices.DeleteFunc(slices.Clone(l.Bases), func(b archive.Base) bool { return b.Index <= l.index })
	after := max(l.index, 1) - 1
	for len(bases) > 1 && bases[1].Time < l.time {
		bases = bases[1:]
	}
	isEarly := len(bases) > 0 && bases[0].Time < l.time
	if isEarly {
		after = bases[0].Index
	}
	segments, _ := segmentsBetween(l.Timeline, after, math.MaxUint64)
	continues := slices.ContainsFunc(segments, func(s archive.Segment) bool { return s.Time >= l.time })
	if !continues && (len(bases) == 0 || isEarly && len(bases) == 1) {
		return nil, nil
	}
	return bases, segments
}

func (s *revocationSearch) searchTimeline(ctx context.Context, l *laterLog) error {
	bases, segments := l.objects()
	for _, segment := range segments {
		s.total += segment.Size
	}
	var unread error // about the first object that is unusable
	skip := func(err error) error {
		if !isUnusable(err) && !errors.Is(err, archive.ErrVersion) && !errors.Is(err, ErrNewer) {
			return err
		}
		unread = cmp.Or(unread, err)
		return nil
	}
	// readBases passes the bases before an entry, and reads those that follow absent entries.
	readBases := func(before uint64) error {
		for ; len(bases) > 0 && bases[0].Index < before; bases = bases[1:] {
			if b := bases[0]; b.Index > l.known || l.hasGap {
				s.total += b.Size
				if m, err := s.loadBase(ctx, b); err == nil {
					l.found = l.found[:l.certain] // the base shows which of the others took effect
					l.continueFrom(m.Publish(), b.Index)
					s.searchBase(l)
					l.certain = len(l.found)
				} else if err := skip(err); err != nil {
					return err
				}
			}
		}
		return nil
	}
	for part := range s.readLog(ctx, segments) {
		if part.err != nil {
			if err := skip(part.err); err != nil {
				return err
			}
		}
		for _, e := range part.entries {
			if err := readBases(e.Index); err != nil {
				return err
			}
			l.hasGap = l.hasGap || e.Index > l.known+1
			s.searchEntry(l, e)
			l.known = max(l.known, e.Index)
			if !l.hasGap {
				l.certain = len(l.found)
			}
		}
	}
	if err := readBases(math.MaxUint64); err != nil {
		return err
	}
	for _, m := range l.Missing {
		if l.known != 0 && m.Last > l.index && (l.hasGap || m.Last > l.known) {
			unread = cmp.Or(unread, error(m))
		}
	}
	if unread != nil {
		s.noteUnread(unread)
	}
	return nil
}

// searchEntry applies the commands of an entry that l.state does not include yet.
func (s *revocationSearch) searchEntry(l *laterLog, e archive.Entry) {
	isPartial := e.Index == l.index && e.Index == s.res.next.index
	if e.Index <= l.known && !isPartial || raftpb.EntryType(e.Type) != raftpb.EntryNormal {
		return
	}
	at := cut{index: e.Index}
	for encoded, err := range machine.Commands(e.Data) {
		isRestored := isPartial && at.before(s.res.next)
		at.command++
		switch {
		case err != nil || isRestored:
		case encoded.Kind == machine.Enrollment:
			s.searchChange(l, encoded.Decode())
		case encoded.Kind == machine.AuthChange:
			l.applyAuth(encoded.Decode())
		case encoded.Kind == machine.RaiseLevel:
			for to := machine.RightsSince; to <= machine.Latest; to++ {
				l.hasRights = l.hasRights || bytes.Equal(encoded.Decode().Body, machine.EncodeRaiseLevel(to))
			}
		}
	}
}

// applyAuth applies a change of users or roles, unless the cluster has refused it.
func (l *laterLog) applyAuth(cmd machine.Command) {
	var r pb.InternalRaftRequest
	if proto.Unmarshal(cmd.Body, &r) != nil || !l.hasGap && l.state.CheckAdmin(cmd.User) != nil {
		return
	}
	next, err := l.state.Apply(&r)
	if l.hasRights {
		next, err = l.state.ApplyWithIdentities(&r, cmd.Time)
	}
	if err == nil {
		l.state = next
	}
}

// searchChange applies a change of enrollment, and collects the revocation that it amounts to.
//
// After a gap, the state may lack the command's user or token. The command then counts, because a
// member checks both before it proposes one.
func (s *revocationSearch) searchChange(l *laterLog, cmd machine.Command) {
	c, err := auth.DecodeChange(cmd.Body)
	if err != nil || c.Report != nil {
		return
	}
	before := l.state
	next, err := before.ApplyChange(cmd.Body, cmd.User, cmd.Time, 0)
	if err == nil {
		l.state = next
	}
	switch r := c.Redeem; {
	case r != nil:
		user := enroll.User(r.Kind, r.Name)
		if err != nil && (!l.hasGap || before.Grant(r.Token) != nil) {
			return
		}
		if r.Kind != enroll.Client && s.res.View.Auth.Identity(user) != nil && !l.hasGap {
			s.enrolled[auth.HostKey{User: user, Key: r.Key}] = true
		}
		s.addReplacedClient(l, before.Identity(user), r.Key, cmd.Time)
	case err != nil && !l.hasGap:
	case c.Add != nil:
		s.addReplacedClient(l, before.Identity(c.Add.User()), c.Add.Key, cmd.Time)
	case c.RevokeToken != "":
		l.add(Revocation{Token: c.RevokeToken}, cmd.Time)
	case c.Revoke != "" && !followsRemoval(cmd, c.Revoke):
		s.addIdentity(l, before.Identity(c.Revoke), cmd.Time, false)
	}
}

func (l *laterLog) add(r Revocation, at int64) {
	if at >= l.time {
		r.Time = time.Unix(0, at)
		l.found = append(l.found, r)
	}
}

// followsRemoval reports whether a member has proposed the revocation of user by itself, because a
// member was removed. Unlike a caller, it has no auth revision.
func followsRemoval(c machine.Command, user string) bool {
	kind, name, _ := enroll.ParseUser(user)
	_, isAdmin := enroll.MemberOfAdmin(name)
	return c.AuthRevision == 0 && (kind == enroll.Member || kind == enroll.Client && isAdmin && c.User == auth.Root)
}

// addReplacedClient collects the revocation of old, which may be nil, if it is a client whose name
// goes to another key.
func (s *revocationSearch) addReplacedClient(l *laterLog, old *enroll.Identity, key enroll.Digest, at int64) {
	if old != nil && old.Kind == enroll.Client && old.Key != key {
		s.addIdentity(l, old, at, true)
	}
}

// addIdentity collects the revocation of ended, which may be nil. Another history may have revoked
// a key that the restored identity had already replaced.
func (s *revocationSearch) addIdentity(l *laterLog, ended *enroll.Identity, at int64, replaced bool) {
	if ended == nil {
		return
	}
	if id := s.res.View.Auth.Identity(ended.User()); id != nil && !slices.Contains(id.Former, ended.Key) {
		l.add(Revocation{User: id.User(), Replaced: replaced}, at)
	}
}

// searchBase collects the revocations that l.state shows, which is from a base.
func (s *revocationSearch) searchBase(l *laterLog) {
	for _, old := range s.res.View.Auth.Identities() {
		switch id := l.state.Identity(old.User()); {
		case id == nil:
		case id.Revoked != 0 && !id.Reset && !endedByRemoval(l.state, id):
			s.addIdentity(l, id, id.Revoked, false)
		case id.Kind == enroll.Member:
			// Members replace their own keys.
		case slices.Contains(id.Former, old.Key) && !s.enrolled[auth.HostKey{User: id.User(), Key: id.Key}]:
			// The name has enrolled again in the gap, which hides whether a host was revoked first.
			s.addIdentity(l, old, id.Enrolled, true)
		}
	}
	for _, g := range l.state.Grants() {
		if g.Revoked != 0 {
			l.add(Revocation{Token: g.ID}, g.Revoked)
		}
	}
}

// endedByRemoval reports whether id is a removed member, or the administrator of one.
func endedByRemoval(s *auth.State, id *enroll.Identity) bool {
	if name, ok := enroll.MemberOfAdmin(id.Name); ok && id.Kind == enroll.Client && id.Token == "" {
		member := s.Identity(enroll.User(enroll.Member, name))
		return member != nil && member.Revoked != 0
	}
	return id.Kind == enroll.Member && id.Generation > 0
}
