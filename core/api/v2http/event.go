package v2http

import (
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/musterhq/muster/core/machine"
)

// Event is what happened to a node: the answer to most requests.
type Event struct {
	Action string `json:"action"`
	Node   *Node  `json:"node,omitempty"`
	Prev   *Node  `json:"prevNode,omitempty"`

	whole bool // a directory went with all that was in it; what it was like has yet to be looked up
	check bool // perhaps it didn't: a v3 client deleted the directory's own key
}

// created tells whether the node wasn't there before.
func (e *Event) created() bool {
	return e.Action == "create" || e.Action == "set" && e.Prev == nil
}

// actionOf is etcd's word for a kind of change. What v3's clients put counts as set.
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

// goneBy is actionOf for what went. What v3's clients delete counts as delete.
func goneBy(o machine.Origin) string {
	if o == 0 {
		return "delete"
	}
	return actionOf(o)
}

// translate says in v2's words what happened. Events that belong together, since they are of one revision, come together.
func translate(events []*mvccpb.Event, now time.Time) []*Event {
	var out []*Event
	replaced := map[string]*Node{} // values that a directory took the place of, in this revision
	gone := map[string]int64{}     // directories, and when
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
			// All that went with a directory is one event, also for those keys that v2 has no path for.
			if p = string(e.Kv.Key[:o.PathLen()]); gone[p] != rev {
				gone[p] = rev
				out = append(out, &Event{Action: actionOf(o), Node: &Node{Key: p, Dir: true, Modified: rev}, whole: true})
			}
		case !ok:
		case dir:
			out = append(out, &Event{Action: goneBy(o), Node: &Node{Key: p, Dir: true, Modified: rev}, whole: true, check: true})
		case o.Kind() == machine.OriginSet || o.Kind() == machine.OriginCreate:
			if e.PrevKv != nil { // else it is compacted
				replaced[p] = nodeOf(e.PrevKv, now)
			}
		case e.PrevKv == nil:
			out = append(out, &Event{Action: goneBy(o), Node: &Node{Key: p, Modified: rev}})
		default:
			ev := &Event{Action: goneBy(o), Prev: nodeOf(e.PrevKv, now)}
			ev.Node = ev.Prev.remains(rev)
			out = append(out, ev)
		}
	}
	return out
}

// visible tells whether a watcher of path p is told.
func (e *Event) visible(p string, recursive bool) bool {
	at := e.Node.Key
	return at == p || e.whole && within(p, at) || recursive && within(at, p) && !hidden(at, p)
}
