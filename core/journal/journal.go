// Package journal, which may change in any release, records the user, time and command of each
// recent revision, and the periods when members were unreachable.
//
// The store's records lack this information, but each command in the log carries the user, the
// leader's time and the member that received the request. Every member records these as it applies
// a command. Only the receiving member knows the client's address, and adds it afterwards. To get
// the complete information, a reader must therefore merge the journals of all members. Storing it
// in the store would cost bytes for every version of every key.
//
// A journal holds about the last [Capacity] revisions, and a coarse index from times to revisions
// that reaches back at least a week (clock.go). Its table of authors keeps older revisions for as
// long as they are the last change of a key (authors.go). A member saves it with each checkpoint
// (file.go). It is not replicated state, and may have gaps or be lost. It reads no clock. All methods
// are safe for concurrent use.
package journal

import (
	"sync"
	"time"
)

const (
	pageSize = 4096
	pages    = 64
	// Capacity is the maximum number of revisions that a journal holds. The oldest revisions are
	// dropped one page at a time.
	Capacity = pageSize * pages

	maxName = 128 // longer user names are truncated
)

// A How is the kind of command that created a revision.
type How uint8

// The kinds of command. Members exchange these numbers, so add new values only at the end.
const (
	Unknown How = iota
	Put
	Delete
	Txn
	Revoke
	Expire
	Suspect
)

func (h How) String() string {
	if h > Suspect {
		h = Unknown
	}
	return [...]string{"unknown", "put", "delete", "txn", "revoke", "expire", "suspect"}[h]
}

// Write describes the command that made one revision.
type Write struct {
	Rev    int64     `json:"rev"`
	Time   time.Time `json:"time"` // by the leader's clock
	How    How       `json:"how"`
	Member uint64    `json:"member"`         // the member that received the request
	User   string    `json:"user,omitempty"` // empty while authentication is disabled
	// the client's address; known only to the receiving member
	Address string `json:"address,omitempty"`
}

// A Journal records who wrote each recent revision, and when. Each member has its own. The zero
// value is empty and ready to use.
type Journal struct {
	// OnAttribute, if set, is called by Attribute, also for a command that has created no revision.
	OnAttribute func(command uint64, address string)

	mu       sync.Mutex
	pages    [pages]*page
	absences []Absence
	spans    []span // the time index, in order of revision
	origin   int64  // the revision with which the cluster began, or 0 if it is unknown
	authors  authorTable
}

// A page holds the entries of pageSize consecutive revisions. An entry stores each name as an index
// into the page's names slice, so entries contain no pointers for the garbage collector to follow.
type page struct {
	names   []string // names[0] is empty
	numbers map[string]uint16
	first   int64
	entries [pageSize]entry
}

type entry struct {
	time          int64 // 0 if the entry is unused
	member        uint64
	command       uint64
	user, address uint16
	how           How
}

func (p *page) add(name string) uint16 {
	n := uint16(len(p.names))
	p.names, p.numbers[name] = append(p.names, name), n
	return n
}

// Note records that revision rev was created by a command that the given member received. Revisions
// must rise from call to call; gaps are allowed.
func (j *Journal) Note(rev, unixNano int64, how How, member, command uint64, user []byte) {
	if len(user) > maxName {
		user = append(user[:maxName:maxName], "…"...)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	p := j.pageLocked(rev)
	if p == nil {
		p = j.recyclePageLocked(rev)
	}
	e := entry{time: unixNano, member: member, command: command, how: how}
	if len(user) > 0 {
		if e.user = p.numbers[string(user)]; e.user == 0 {
			e.user = p.add(string(user))
		}
	}
	p.entries[rev-p.first] = e
	j.indexLocked(rev, unixNano)
}

// pageLocked returns the page for a revision, or nil.
func (j *Journal) pageLocked(rev int64) *page {
	if p := j.pages[uint64(rev)/pageSize%pages]; p != nil && rev >= p.first && rev < p.first+pageSize {
		return p
	}
	return nil
}

// recyclePageLocked clears the oldest page and reuses it for rev.
func (j *Journal) recyclePageLocked(rev int64) *page {
	slot := &j.pages[rev/pageSize%pages]
	if *slot == nil {
		*slot = &page{numbers: map[string]uint16{}}
	}
	p := *slot
	clear(p.entries[:])
	clear(p.numbers)
	p.first, p.names = rev-rev%pageSize, append(p.names[:0], "")
	return p
}

// Attribute records the client's address for revision rev, provided that the given command created
// that revision. This matters for a command that changed nothing: its rev was created by an earlier
// command, so Attribute leaves it alone.
func (j *Journal) Attribute(rev int64, member, command uint64, address string) {
	if j.OnAttribute != nil {
		j.OnAttribute(command, address)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	p := j.pageLocked(rev)
	if p == nil {
		return
	}
	if e := &p.entries[rev-p.first]; e.member == member && e.command == command {
		if e.address = p.numbers[address]; e.address == 0 {
			e.address = p.add(address)
		}
	}
}

// Lookup returns the write that created a revision, if the pages or the table of authors have it.
func (j *Journal) Lookup(rev int64) (Write, bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	p := j.pageLocked(rev)
	if p == nil || p.entries[rev-p.first].time == 0 {
		return findWrite(j.authors.writes, rev)
	}
	e := &p.entries[rev-p.first]
	return Write{Rev: rev, Time: time.Unix(0, e.time).UTC(), How: e.how, Member: e.member, User: p.names[e.user], Address: p.names[e.address]}, true
}

// Before returns the highest revision in the journal that was written at or before t, or 0 if there
// is none.
//
// The journal may have gaps, and clocks step backwards. Use [Journal.Locate] to find the store's
// revision at t.
func (j *Journal) Before(t time.Time) (rev int64) {
	for i := range pages {
		j.mu.Lock() // lock one page at a time, so that writes are not blocked for long
		if p := j.pages[i]; p != nil {
			for k := int64(pageSize - 1); k >= 0 && p.first+k > rev; k-- {
				if at := p.entries[k].time; at != 0 && !time.Unix(0, at).After(t) {
					rev = p.first + k
				}
			}
		}
		j.mu.Unlock()
	}
	return rev
}
