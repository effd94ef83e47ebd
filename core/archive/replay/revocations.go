package replay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// A Revocation ended the access of an identity, or a token for several hosts.
type Revocation struct {
	User, Token string // one of them is set
	Time        time.Time
}

// RepeatRevocations returns the state of res with the revocations that the archive holds from after
// that state, and lists those that changed it. It omits what the removal of a member, the expiry of
// a host or a reset of the CAs has ended.
//
// It searches the later log of every timeline of the cluster, including those that follow a
// restore. Where the log has a gap, it reads the next base, which lists the revoked identities.
// Objects that it cannot use are reported as a [Progress.Note], because damage is a reason to
// restore an earlier moment.
func RepeatRevocations(
	ctx context.Context, v *vault.Vault, res Result, progress func(Progress),
) (*machine.View, []Revocation, error) {
	if res.View.Auth.Trust() == nil {
		return res.View, nil, nil
	}
	s := &revocationSearch{reader: &reader{vault: v, progress: progress}, res: res, enrolled: map[auth.HostKey]bool{}}
	defer s.finish()
	if err := s.run(ctx); err != nil {
		return nil, nil, fmt.Errorf("cannot search the archive for later revocations: %w", err)
	}
	slices.SortStableFunc(s.found, func(a, b Revocation) int { return a.Time.Compare(b.Time) })

	view := *res.View
	var repeated []Revocation
	for _, r := range s.found {
		if !isInEffect(view.Auth, r) {
			continue
		}
		change := auth.Change{Revoke: r.User, RevokeToken: r.Token}
		next, err := view.Auth.ApplyChange(change.Encode(), auth.Root, r.Time.UnixNano(), view.KV.Rev())
		if err != nil {
			return nil, nil, fmt.Errorf("cannot repeat the revocation of %s: %w", cmp.Or(r.User, r.Token), err)
		}
		view.Auth, repeated = next, append(repeated, r)
	}
	return &view, repeated, nil
}

// isInEffect reports whether a cluster that is restored from s would accept what r has ended. A
// restore drops the tokens that are not shared.
func isInEffect(s *auth.State, r Revocation) bool {
	if g := s.Grant(r.Token); g != nil {
		return g.Revoked == 0 && g.IsShared() && g.Used < g.Uses
	}
	id := s.Identity(r.User)
	// A member that has joined can only be removed.
	return id != nil && id.Revoked == 0 && (id.Kind != enroll.Member || id.Generation == 0)
}

// A revocationSearch collects the revocations that follow a restored state. It applies no command,
// so it needs no second copy of the data, and continues after a gap.
type revocationSearch struct {
	*reader
	res   Result
	found []Revocation
	// enrolled holds the keys that have enrolled in the log that was read.
	enrolled map[auth.HostKey]bool
}

// A laterLog is the part of a timeline that follows the restored state. In the same history, it
// starts at an index. Another history has its own indexes, so there it starts at a time.
type laterLog struct {
	*archive.Timeline
	index uint64
	time  int64
	// keys holds the key of each name that has enrolled in the log or is listed in a base.
	keys map[string]enroll.Digest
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
		l := laterLog{Timeline: t, keys: map[string]enroll.Digest{}}
		switch {
		case t.Name == s.res.Base.Timeline || t.History == history:
			l.index = s.res.View.Index // the restore may have stopped inside this entry
		case t.History.Lineage == history.Lineage:
			l.time = s.res.Time.UnixNano()
		default:
			continue
		}
		if err := s.searchTimeline(ctx, l); err != nil {
			return err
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

func (s *revocationSearch) searchTimeline(ctx context.Context, l laterLog) error {
	segments, _ := segmentsBetween(l.Timeline, max(l.index, 1)-1, math.MaxUint64)
	segments = slices.DeleteFunc(segments, func(s archive.Segment) bool { return s.Time < l.time })
	bases := slices.DeleteFunc(slices.Clone(l.Bases), func(b archive.Base) bool {
		return b.Index <= l.index || b.Time < l.time
	})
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
	// The log is known up to the entry known, except for a gap that no base has made up for yet.
	known, hasGap := l.index, false
	// readBases passes the bases before an entry, and reads those that follow absent entries.
	readBases := func(before uint64) error {
		for ; len(bases) > 0 && bases[0].Index < before; bases = bases[1:] {
			if b := bases[0]; b.Index > known || hasGap {
				s.total += b.Size
				if m, err := s.loadBase(ctx, b); err == nil {
					s.searchBase(l, m.Publish().Auth)
					known, hasGap = max(known, b.Index), false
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
			known, hasGap = max(known, e.Index), hasGap || e.Index > known+1
			s.searchEntry(l, e)
		}
	}
	if err := readBases(math.MaxUint64); err != nil {
		return err
	}
	for _, m := range l.Missing {
		if known != 0 && m.Last > l.index && (hasGap || m.Last > known) {
			unread = cmp.Or(unread, error(m))
		}
	}
	if unread != nil {
		s.noteUnread(unread)
	}
	return nil
}

// searchEntry collects the revocations that an operator has requested in an entry.
func (s *revocationSearch) searchEntry(l laterLog, e archive.Entry) {
	if e.Index < l.index || raftpb.EntryType(e.Type) != raftpb.EntryNormal {
		return
	}
	for encoded, err := range machine.Commands(e.Data) {
		if err != nil || encoded.Kind != machine.Enrollment {
			continue
		}
		cmd := encoded.Decode()
		c, err := auth.DecodeChange(cmd.Body)
		switch {
		case err != nil:
		case c.Redeem != nil:
			s.noteEnrollment(l, enroll.User(c.Redeem.Kind, c.Redeem.Name), c.Redeem.Key)
		case c.Add != nil:
			s.noteEnrollment(l, c.Add.User(), c.Add.Key)
		case cmd.Time < l.time:
		case c.RevokeToken != "":
			s.found = append(s.found, Revocation{Token: c.RevokeToken, Time: time.Unix(0, cmd.Time)})
		case c.Revoke != "" && !followsRemoval(cmd, c.Revoke):
			s.addIdentity(c.Revoke, l.keys[c.Revoke], cmd.Time)
		}
	}
}

func (s *revocationSearch) noteEnrollment(l laterLog, user string, key enroll.Digest) {
	if s.res.View.Auth.Identity(user) != nil {
		l.keys[user], s.enrolled[auth.HostKey{User: user, Key: key}] = key, true
	}
}

// followsRemoval reports whether a member has proposed the revocation of user by itself, because a
// member was removed. Unlike a caller, it has no auth revision.
func followsRemoval(c machine.Command, user string) bool {
	kind, name, _ := enroll.ParseUser(user)
	_, isAdmin := enroll.MemberOfAdmin(name)
	return c.AuthRevision == 0 && (kind == enroll.Member || kind == enroll.Client && isAdmin && c.User == auth.Root)
}

// addIdentity collects the revocation of a name that had the given key, which may be unknown.
// Another history may have revoked a key that the restored identity had already replaced.
func (s *revocationSearch) addIdentity(user string, key enroll.Digest, at int64) {
	if id := s.res.View.Auth.Identity(user); id != nil && !slices.Contains(id.Former, key) {
		s.found = append(s.found, Revocation{User: user, Time: time.Unix(0, at)})
	}
}

// searchBase collects the revocations that a later state shows.
func (s *revocationSearch) searchBase(l laterLog, later *auth.State) {
	for _, old := range s.res.View.Auth.Identities() {
		id := later.Identity(old.User())
		if id == nil {
			continue
		}
		l.keys[id.User()] = id.Key
		switch {
		case id.Revoked != 0 && id.Revoked >= l.time && !id.Reset && !endedByRemoval(later, id):
			s.addIdentity(id.User(), id.Key, id.Revoked)
		case id.Kind == enroll.Member || id.Token == "" || id.Enrolled < l.time:
			// Members replace their own keys, and those of admin profiles.
		case slices.Contains(id.Former, old.Key) && !s.enrolled[auth.HostKey{User: id.User(), Key: id.Key}]:
			// The name has enrolled again in the gap, which hides whether it was revoked first.
			s.addIdentity(id.User(), old.Key, id.Enrolled)
		}
	}
	for _, g := range later.Grants() {
		if g.Revoked != 0 && g.Revoked >= l.time {
			s.found = append(s.found, Revocation{Token: g.ID, Time: time.Unix(0, g.Revoked)})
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
