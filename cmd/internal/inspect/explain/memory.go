package explain

import (
	"time"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// A Memory holds the merged content of all members' journals, as seen by one user.
type Memory struct {
	Writes   map[int64]journal.Write // by revision
	Absences []journal.Absence
	Missing  []phrase.Phrase // the members that did not answer
	Members  []membership.Member
	// Reader is the name of the user who asked for the timeline. Root is set if that user may see
	// all client addresses. Otherwise an address is shown only for the user's own writes.
	Root   bool
	Reader string
}

// A Writer identifies the author of a revision.
type Writer struct {
	Time    time.Time `json:"time"`
	How     string    `json:"how"`
	User    string    `json:"user,omitempty"`
	Address string    `json:"address,omitempty"`
	Member  string    `json:"member,omitempty"`
}

// Client returns user@address, omitting unknown parts. w may be nil.
func (w *Writer) Client() string {
	switch {
	case w == nil:
		return ""
	case w.User != "" && w.Address != "":
		return w.User + "@" + w.Address
	}
	return w.User + w.Address
}

// Writer returns the author of a revision, without the details that the user may not see. It
// returns nil if no journal has the revision.
func (m *Memory) Writer(rev int64) *Writer {
	w, ok := m.Writes[rev]
	if !ok {
		return nil
	}
	by := &Writer{Time: w.Time, How: w.How.String(), User: enroll.ShownUser(w.User), Member: m.Name(w.Member)}
	if m.Root || by.User == enroll.ShownUser(m.Reader) {
		by.Address = w.Address
	}
	return by
}

// Name calls [MemberName] with m.Members.
func (m *Memory) Name(id uint64) string { return MemberName(m.Members, id) }

// MemberName returns a member's name. It returns the formatted ID if the member has no name or was
// removed, and "" if the ID is 0.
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
