package v2http

import (
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/musterhq/muster/core/machine"
)

// An Event describes an action on a node. It is the response to most requests.
type Event struct {
	Action string `json:"action"`
	Node   *Node  `json:"node,omitempty"`
	Prev   *Node  `json:"prevNode,omitempty"`

	dirDeleted bool // a directory was deleted recursively; see resolveDirDelete
	// unconfirmed is set if a v3 client deleted the directory's marker key. The directory may then
	// still exist.
	unconfirmed bool
}

// created reports whether the event created the node.
func (e *Event) created() bool {
	return e.Action == "create" || e.Action == "set" && e.Prev == nil
}

// actionOf returns etcd's action name for a kind of change. A v3 put is reported as "set".
func actionOf(o machine.Origin) string {
	switch o.Kind() {
	case machine.OriginCreate:
		return "create"
	case machine.OriginUpdate, machine.OriginRefresh:
		return "update"
	case machine.OriginSwap:
		return "compareAndSwap"
	case machine.OriginDelete:
		return "delete"
	case machine.OriginDeleteIf:
		return "compareAndDelete"
	case machine.OriginExpire:
		return "expire"
	}
	return "set"
}

// deleteAction is like actionOf, for a deletion. A v3 delete is reported as "delete".
func deleteAction(o machine.Origin) string {
	if o == 0 {
		return "delete"
	}
	return actionOf(o)
}

// translate converts v3 events to v2 events. All events of one revision must be passed together.
func translate(events []*mvccpb.Event, now time.Time) []*Event {
	var out []*Event
	replaced := map[string]*Node{}    // values replaced by a directory in this revision
	deletedDirs := map[string]int64{} // revision at which each directory was deleted
	for i, e := range events {
		p, dir, ok := pathOf(e.Kv.Key)
		o, rev := machine.OriginOf(e.Kv), e.Kv.ModRevision
		if i > 0 && events[i-1].Kv.ModRevision != rev {
			clear(replaced)
		}
		switch {
		case e.Type == mvccpb.PUT && (!ok || o.Kind() == machine.OriginRefresh || o.Kind() == machine.OriginRefreshingSet):
		case e.Type == mvccpb.PUT:
			ev := &Event{Action: actionOf(o), Node: nodeOf(e.Kv, now), Prev: replaced[p]}
			if e.PrevKv != nil {
				ev.Prev = nodeOf(e.PrevKv, now)
			}
			out = append(out, ev)
		case o.PathLen() > 0 && o.PathLen() < len(e.Kv.Key):
			// Report the deletion of a directory as a single event, even if some of the deleted
			// keys are not valid v2 paths.
			if p = string(e.Kv.Key[:o.PathLen()]); deletedDirs[p] != rev {
				deletedDirs[p] = rev
				out = append(out, &Event{Action: actionOf(o), Node: &Node{Key: p, Dir: true, Modified: rev}, dirDeleted: true})
			}
		case !ok:
		case dir:
			out = append(out, &Event{Action: deleteAction(o), Node: &Node{Key: p, Dir: true, Modified: rev}, dirDeleted: true, unconfirmed: true})
		case o.Kind() == machine.OriginSet || o.Kind() == machine.OriginCreate:
			if e.PrevKv != nil { // PrevKv is nil if the previous version was compacted
				replaced[p] = nodeOf(e.PrevKv, now)
			}
		case e.PrevKv == nil:
			out = append(out, &Event{Action: deleteAction(o), Node: &Node{Key: p, Modified: rev}})
		default:
			ev := &Event{Action: deleteAction(o), Prev: nodeOf(e.PrevKv, now)}
			ev.Node = ev.Prev.tombstone(rev)
			out = append(out, ev)
		}
	}
	return out
}

// visible reports whether a watcher of path p receives e.
func (e *Event) visible(p string, recursive bool) bool {
	at := e.Node.Key
	return at == p || e.dirDeleted && within(p, at) || recursive && within(at, p) && !hidden(at, p)
}
