package catalog

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/registry/linkstate"
)

// The errors of [Snapshot.In].
var (
	// ErrUnknownDC means that no data centre of that name is linked.
	ErrUnknownDC = errors.New("unknown data centre")
	// ErrNoCopy means that the local replica of a data centre has not been read, is not complete
	// yet, or is too old to use.
	ErrNoCopy = errors.New("no usable replica of the data centre")
)

// Link describes this cluster's replica of another data centre's registry.
type Link struct {
	Name string
	// Heard is when the replica was last known to be current. It is zero until the initial
	// replication is complete.
	Heard time.Time
	// Stale is set if the time in the field Heard is at least 45 s in the past, or if the replica
	// has records that are known to be outdated. Expired is set if that time is more than
	// [Config.MaxAge] in the past. An expired replica is not used.
	Stale, Expired bool
	// SourceRev is the revision of the other cluster that the replica reflects.
	SourceRev int64
	// Error is the error that has stalled replication, if the replicator reports one.
	Error string

	snap   *Snapshot
	cursor *linkstate.Cursor
}

// State returns the first of these states that applies:
//   - "new": the initial replication is not complete.
//   - "expired": the replica is too old to use.
//   - "stale": the replica has not been confirmed as current for 45 s.
//   - "stuck": replication makes no progress; see Error.
//   - "partial": some records could not be replicated.
//   - "holding": the replica retains instances that the source lost in a restore.
//   - "current": none of the above.
func (l Link) State() string {
	if l.Expired {
		return "expired"
	}
	return l.reported().State(time.Now())
}

// Problems returns Error and all other problems that the replicator reports, with remedies.
func (l Link) Problems() []string { return l.reported().Problems() }

// Replica returns the replica, even if it is unusable, and the replicator's cursor, which must not
// be modified. It exists for Muster's own use. Other programs should call [Snapshot.In].
func (l Link) Replica() (*Snapshot, *linkstate.Cursor) { return l.snap, l.cursor }

// reported returns the link's cursor, which is the state that the replicator stores. The cursor's
// fields Heard and Error are replaced by those of l.
func (l Link) reported() linkstate.Cursor {
	var c linkstate.Cursor
	if l.cursor != nil {
		c = *l.cursor
	}
	c.Heard, c.Error = l.Heard, l.Error
	return c
}

// linkSet holds the links, sorted by name. It is immutable.
type linkSet struct{ all []Link }

// DC returns the name of the snapshot's data centre, or "" if the cluster has none.
func (s *Snapshot) DC() string { return s.dc }

// Links returns the linked data centres, sorted by name. See [Catalog.FollowLinks]. The caller must
// not modify the slice.
func (s *Snapshot) Links() []Link {
	if s.links == nil {
		return nil
	}
	return s.links.all
}

// LinksKnown reports whether the result of Links is complete. It is complete once the replicas have
// been read, or if the cluster has no data centre name and therefore no links.
func (s *Snapshot) LinksKnown() bool { return s.links != nil || s.dc == "" }

// Link returns the link to the data centre dc and reports whether it exists.
func (s *Snapshot) Link(dc string) (Link, bool) {
	links := s.Links()
	if i := slices.IndexFunc(links, func(l Link) bool { return l.Name == dc }); i >= 0 {
		return links[i], true
	}
	return Link{}, false
}

// In returns a snapshot of the registry of the data centre dc. It returns s itself if dc is empty
// or is the name of the local data centre.
//
// Instances of a remote data centre have their field DC set. Their endpoints use the address tagged
// "wan", if there is one. Their revisions refer to the local store, not the remote one.
func (s *Snapshot) In(dc string) (*Snapshot, error) {
	if dc == "" || dc == s.dc {
		return s, nil
	}
	l, linked := s.Link(dc)
	switch {
	case !s.LinksKnown():
		return nil, fmt.Errorf("%w %.63q: %s has not been read yet; the reader needs read permission for that prefix", ErrNoCopy, dc, linkstate.Prefix)
	case !linked:
		return nil, fmt.Errorf("%w %.63q: 'muster ctl dc list' lists the linked data centres", ErrUnknownDC, dc)
	case l.Heard.IsZero():
		return nil, fmt.Errorf("%w %q: the initial replication is not complete: see 'muster ctl dc list'", ErrNoCopy, dc)
	case l.Expired:
		return nil, fmt.Errorf("%w %q: the replica has expired and was last known to be current at %s: see 'muster ctl dc list'", ErrNoCopy, dc, l.Heard.UTC().Format(time.RFC3339))
	}
	return l.snap, nil
}

// withLinks returns a copy of s with the given links.
func (s *Snapshot) withLinks(links *linkSet) *Snapshot {
	n := *s
	n.links = links
	return &n
}

// ageLinks returns a copy of the links with the fields Stale and Expired set for the given time. It
// also returns the next time at which one of these fields will change, or the zero time if none
// will.
func ageLinks(links []Link, now time.Time, maxAge time.Duration) (_ *linkSet, next time.Time) {
	links = slices.Clone(links)
	passed := func(at time.Time) bool {
		if at.After(now) && (next.IsZero() || at.Before(next)) {
			next = at
		}
		return !at.After(now)
	}
	for i := range links {
		l := &links[i]
		l.Stale = passed(l.Heard.Add(linkstate.StaleAfter)) || l.reported().Diverges()
		l.Expired = !l.Heard.IsZero() && passed(l.Heard.Add(max(maxAge, linkstate.StaleAfter)))
	}
	return &linkSet{links}, next
}
