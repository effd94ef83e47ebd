package consul

import (
	"reflect"
	"slices"
	"sync"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// topic is what a result depends on.
type topic struct {
	kind    topicKind
	service catalog.ServiceName // of oneService
}

type topicKind uint8

const (
	oneService topicKind = iota
	allRecords           // all instances, but not their health
	allHealth            // all instances and their health
	linked               // the copies of other data centres
)

// state is a snapshot with the revisions of the last changes that the snapshot itself does not record.
type state struct {
	snap *catalog.Snapshot
	// last is by kind of topic. For oneService it is the last removal of a service, which is the index of all absent ones.
	last [linked + 1]int64
	// restores counts how often the store went back to an earlier revision.
	restores int
}

func (s *state) index(t topic) int64 {
	if t.kind == oneService && s.snap.Service(t.service.NS, t.service.Name) != nil {
		return s.snap.ServiceRev(t.service.NS, t.service.Name)
	}
	return s.last[t.kind]
}

func (s *state) reset(snap *catalog.Snapshot) {
	s.snap = snap
	for kind := range s.last {
		s.last[kind] = max(1, snap.Rev())
	}
	s.relink()
}

// relink takes the index of the linked data centres from their copies, which are followed apart from the registry.
func (s *state) relink() {
	s.last[linked] = 1
	for _, l := range s.snap.Links() {
		if copied, err := s.snap.In(l.Name); err == nil {
			s.last[linked] = max(s.last[linked], copied.Rev())
		}
	}
}

// indexes follows the catalog and wakes blocked queries by topic.
type indexes struct {
	mu      sync.Mutex // guards the fields below
	state   state
	waiting map[topic]map[chan struct{}]bool
}

// now returns the newest state. Its snapshot is nil until the catalog has one.
func (x *indexes) now(c *catalog.Catalog) state {
	x.mu.Lock()
	defer x.mu.Unlock()
	if snap := c.Snapshot(); x.state.snap == nil && snap != nil {
		x.state.reset(snap)
	}
	return x.state
}

// join returns a channel that receives after changes of a topic. leave must be called.
func (x *indexes) join(t topic) (woken chan struct{}, leave func()) {
	woken = make(chan struct{}, 1)
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.waiting == nil {
		x.waiting = map[topic]map[chan struct{}]bool{}
	}
	if x.waiting[t] == nil {
		x.waiting[t] = map[chan struct{}]bool{}
	}
	x.waiting[t][woken] = true
	return woken, func() {
		x.mu.Lock()
		defer x.mu.Unlock()
		if delete(x.waiting[t], woken); len(x.waiting[t]) == 0 {
			delete(x.waiting, t)
		}
	}
}

func (x *indexes) advance(ch catalog.Change) {
	x.mu.Lock()
	defer x.mu.Unlock()
	restored := ch.Old != nil && ch.New.Rev() < ch.Old.Rev()
	if restored {
		x.state.restores++
	}
	if restored || ch.Old == nil || x.state.snap == nil {
		x.state.reset(ch.New)
		for t := range x.waiting {
			x.wakeLocked(t)
		}
		return
	}
	x.state.snap = ch.New
	if len(ch.Far) > 0 || ch.Old.LinksKnown() != ch.New.LinksKnown() {
		x.state.relink()
		x.wakeLocked(topic{kind: linked})
	}
	var moved [linked]bool
	for _, n := range ch.Services {
		was, is := ch.Old.Service(n.NS, n.Name), ch.New.Service(n.NS, n.Name)
		moved[allHealth] = true
		moved[oneService] = moved[oneService] || is == nil
		moved[allRecords] = moved[allRecords] || !slices.EqualFunc(consulview.Instances(was), consulview.Instances(is), sameRecord)
		x.wakeLocked(topic{service: n})
	}
	for kind, moved := range moved {
		if moved {
			x.state.last[kind] = ch.New.Rev()
			x.wakeLocked(topic{kind: topicKind(kind)})
		}
	}
}

func sameRecord(a, b *catalog.InstanceView) bool {
	return a == b || reflect.DeepEqual(&a.Instance, &b.Instance)
}

func (x *indexes) wakeLocked(t topic) {
	for woken := range x.waiting[t] {
		select {
		case woken <- struct{}{}:
		default:
		}
	}
}
