package node

import (
	"bytes"
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"go.etcd.io/raft/v3"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/describe"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/node/datadir"
)

// maxKeyEvents is how many keys of one command are recorded one by one.
const maxKeyEvents = 128

// A Recorder writes what a member applies to its history.
type Recorder struct {
	Log *history.Log
	// Prefixes selects the keys whose changes are recorded.
	Prefixes []string
	// DescribeKey, if set, may improve the event for such a key, or return false to drop it.
	DescribeKey func(*history.Event, mvcc.Event, *machine.Machine) bool
	// DescribeChanges, if set, returns further events for a command, whatever keys it has changed.
	DescribeChanges func(machine.Encoded, []mvcc.Event, *machine.Machine) []history.Event

	member string // its name
}

// close records the member's stop, which distinguishes it from a crash.
func (r *Recorder) close() {
	r.Log.Record(history.Event{
		Kind: history.Member, Action: "member stop", Detail: r.member,
		Hosts: []string{r.member},
	})
	r.Log.Close()
}

// openHistory opens the history of a member that starts from the checkpoint v.
func (m *Member) openHistory(cfg *Config, v *machine.View) {
	cfg.Recorder.member = cfg.Name
	log, start := cfg.Recorder.Log, history.Restart
	e := history.Event{Kind: history.Member, Action: "member start", Detail: cfg.Name, Hosts: []string{cfg.Name}}
	switch {
	case m.bootstrapping:
		start = history.Bootstrap
	case m.restored:
		start, e.Detail = history.Restore, cfg.Name+", from restored or recovered data"
	}
	log.Open(cfg.FS, filepath.Join(cfg.Dir, datadir.History), start)
	log.SkipTo(v.Index, v.MaxTime)
	log.Record(e)
}

// record adds a command that has just been applied to the history. keys holds its changes, and before
// the members that a membership change has found. It allocates nothing for an ordinary write.
func (a *Applier) record(index uint64, c *machine.Encoded, err error, keys []mvcc.Event, before []membership.Member) {
	events := a.Recorder.keyEvents(keys, a.Machine)
	if a.Recorder.DescribeChanges != nil {
		events = append(events, a.Recorder.DescribeChanges(*c, keys, a.Machine)...)
	}
	if err == nil && describe.IsAdministrative(c.Kind) {
		d := describe.Command(c.Decode(), describe.Effects{Members: before})
		if routine := c.Kind == machine.Compact && isAutomatic(c.Decode()); d.Kind != "" && !routine {
			events = append(events,
				history.Event{Kind: d.Kind, Action: d.Action, Detail: d.Detail, Hosts: d.Hosts, User: d.Author})
		}
	}
	if len(events) == 0 {
		return
	}

	command, own := c.Decode(), uint64(0)
	for i := range events {
		e := &events[i]
		e.Time, e.ID = time.Unix(0, c.Time), fmt.Sprintf("%d.%07d.%03d", index, c.Offset, i)
		e.Automatic = e.User == "" && (isAutomatic(command) || (command.User == "" && a.Machine.AuthEnabled()))
		if !e.Automatic {
			e.User = cmp.Or(e.User, command.User)
		}
	}
	if c.Member == a.Self && c.ID >= a.FirstID {
		own = c.ID
	}
	a.Recorder.Log.AddCommand(history.Position{Index: index, Offset: c.Offset, Time: c.Time}, own, events)
}

// isAutomatic reports whether a member has certainly proposed c by itself. A client that has logged in
// as root has an auth revision, except in a membership change.
func isAutomatic(c machine.Command) bool {
	return c.Kind == machine.LeaseExpire || (c.User == auth.Root && c.AuthRevision == 0 && c.Kind != machine.ConfChange)
}

func (r *Recorder) keyEvents(changes []mvcc.Event, m *machine.Machine) (events []history.Event) {
	var rest history.Event
	for _, change := range changes {
		key := change.KV.Key()
		if !r.selects(key) {
			continue
		}
		if len(events) == maxKeyEvents {
			countKey(&rest, change)
			continue
		}

		e := &history.Event{Kind: history.Change, Action: "put", Key: bytes.Clone(key)}
		e.Detail = fmt.Sprintf("%.1000q", key)
		if change.Delete {
			e.Action = "delete"
		}
		if r.DescribeKey == nil || r.DescribeKey(e, change, m) {
			events = append(events, *e)
		}
	}
	if rest.Count > 0 {
		rest.Detail = fmt.Sprintf("further keys that begin with %q", rest.Key)
		events = append(events, rest)
	}
	return events
}

// countKey adds a change to an event that stands for many keys with a common prefix.
func countKey(e *history.Event, change mvcc.Event) {
	const maxPrefix = 1000
	key := change.KV.Key()
	if e.Count == 0 {
		e.Kind, e.Action, e.Key = history.Change, "delete", bytes.Clone(key[:min(len(key), maxPrefix)])
	}
	if !change.Delete {
		e.Action = "change"
	}
	for !bytes.HasPrefix(key, e.Key) {
		e.Key = e.Key[:len(e.Key)-1]
	}
	e.Count++
}

func (r *Recorder) selects(key []byte) bool {
	return slices.ContainsFunc(r.Prefixes,
		func(p string) bool { return len(key) >= len(p) && string(key[:len(p)]) == p })
}

// noteElection records that this member has become the leader. It runs at each tick.
func (n *Node) noteElection(s *Stepper) {
	if n.cfg.Recorder == nil || s.Role() != raft.StateLeader || n.Leader() != n.Member.ID || n.Term() == n.ledTerm {
		return
	}
	n.ledTerm = n.Term()
	n.cfg.Recorder.Log.Record(history.Event{
		Kind: history.Member, Action: "election", Automatic: true, Hosts: []string{n.cfg.Name},
		Detail: fmt.Sprintf("%s became the leader in term %d", n.cfg.Name, n.ledTerm),
	})
}
