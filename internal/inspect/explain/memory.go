package explain

import (
	"time"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/inspect/phrase"
)

// Memory is what the members' journals know together, for one reader.
type Memory struct {
	Writes   map[int64]journal.Write // by revision
	Absences []journal.Absence
	Missing  []phrase.Phrase // the members that did not answer
	Members  []membership.Member
	// Root sees every client's address. Another Reader sees only those of that user's own writes.
	Root   bool
	Reader string
}

// Writer says who made a revision.
type Writer struct {
	Time    time.Time `json:"time"`
	How     string    `json:"how"`
	User    string    `json:"user,omitempty"`
	Address string    `json:"address,omitempty"`
	Member  string    `json:"member,omitempty"`
}

// Client is user@address, as far as they are known. w may be nil.
func (w *Writer) Client() string {
	switch {
	case w == nil:
		return ""
	case w.User != "" && w.Address != "":
		return w.User + "@" + w.Address
	}
	return w.User + w.Address
}

// Writer returns what the reader may know of a revision, or nil if no journal has it.
func (m *Memory) Writer(rev int64) *Writer {
	w, ok := m.Writes[rev]
	if !ok {
		return nil
	}
	by := &Writer{Time: w.Time, How: w.How.String(), User: w.User, Member: m.Name(w.Member)}
	if m.Root || w.User == m.Reader {
		by.Address = w.Address
	}
	return by
}

// Name is MemberName among the Memory's members.
func (m *Memory) Name(id uint64) string { return MemberName(m.Members, id) }

// MemberName returns a member's name, its id if it has none or was removed, and "" for the id 0.
func MemberName(members []membership.Member, id uint64) string {
	for i := range members {
		if members[i].ID == id && members[i].Name != "" {
			return members[i].Name
		}
	}
	if id == 0 {
		return ""
	}
	return membership.FormatID(id)
}
