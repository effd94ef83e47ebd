package keysync

import (
	"strconv"

	"github.com/musterhq/muster/cmd/internal/inspect/valuediff"
)

// Counts holds a number of keys for each action.
type Counts struct {
	Created int `json:"created"`
	Changed int `json:"changed"`
	Deleted int `json:"deleted"`
}

// Total returns the sum of the counts.
func (n Counts) Total() int { return n.Created + n.Changed + n.Deleted }

func (n *Counts) add(a Action) {
	switch a {
	case Create:
		n.Created++
	case Update:
		n.Changed++
	case Delete:
		n.Deleted++
	}
}

// A Preview describes a plan. All its text is safe to print.
type Preview struct {
	Prefix   string `json:"prefix"`
	Revision int64  `json:"revision"` // the revision of the cluster that was compared
	Counts
	Unchanged    int           `json:"unchanged"`
	Transactions int           `json:"transactions"`
	Atomic       bool          `json:"atomic"`
	Changes      []ChangeEntry `json:"changes"`
	Omitted      int           `json:"omitted"` // changes that are not listed
	Skipped      []Skipped     `json:"skipped"`
	Warnings     []Warning     `json:"warnings"`
}

// A ChangeEntry describes one change.
type ChangeEntry struct {
	Action Action `json:"action"`
	Key    string `json:"key"`
	// ExactKey is set if Key had to be escaped or shortened.
	ExactKey  []byte           `json:"key_base64,omitempty"`
	Diff      []valuediff.Line `json:"diff"`
	Truncated bool             `json:"truncated,omitempty"` // Diff omits part of the change
	// The Consul flags are set if they change. They are strings because they can exceed the range
	// of JavaScript's numbers.
	OldFlags string `json:"old_flags,omitempty"`
	NewFlags string `json:"new_flags,omitempty"`
}

// Preview describes the plan and lists at most limit changes, or all if limit is 0. The limit is
// shared among the actions, so that many creations cannot hide a deletion. The function compare
// describes each change of a value, and so decides how much of it is quoted.
func (p *Plan) Preview(limit int, compare valuediff.Func) Preview {
	v := Preview{
		Prefix: Display(p.Prefix), Revision: p.Revision, Unchanged: p.Unchanged, Transactions: p.Transactions(), Atomic: p.Transactions() <= 1,
		Changes: []ChangeEntry{}, Skipped: append([]Skipped{}, p.Skipped...), Warnings: append([]Warning{}, p.Warnings...),
	}
	total, room := map[Action]int{}, map[Action]int{}
	for _, c := range p.Changes {
		v.add(c.Action)
		total[c.Action]++
	}
	if limit <= 0 || limit > len(p.Changes) {
		limit = len(p.Changes)
	}
	v.Omitted = len(p.Changes) - limit
	for i := 0; limit > 0; i++ {
		if a := [...]Action{Delete, Update, Create}[i%3]; room[a] < total[a] {
			room[a]++
			limit--
		}
	}
	for _, c := range p.Changes {
		if room[c.Action] > 0 {
			room[c.Action]--
			v.Changes = append(v.Changes, c.describe(compare))
		}
	}
	return v
}

func (c Change) describe(compare valuediff.Func) ChangeEntry {
	d := compare(c.Old, c.New)
	e := ChangeEntry{Action: c.Action, Key: Display(c.Key), Diff: append([]valuediff.Line{}, d.Lines...), Truncated: d.Truncated}
	if e.Key != c.Key {
		e.ExactKey = []byte(c.Key)
	}
	if c.OldFlags != c.NewFlags {
		e.OldFlags, e.NewFlags = strconv.FormatUint(c.OldFlags, 10), strconv.FormatUint(c.NewFlags, 10)
	}
	return e
}
