//go:build linux

package platform

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
)

const (
	localKey  = "config/db"
	remoteKey = "/config/limit"
	copiedKey = "/eu" + remoteKey
)

// A query is a lookup that is sent to every reader.
type query struct {
	name     string
	service  string
	dc       string // empty for the local data centre
	failover bool   // the service fails over to the data centre "eu"
	key      string // set if the query reads a key rather than a service
}

var (
	// anchorQuery looks up the anchor service, whose only instance never changes.
	anchorQuery = query{name: "db", service: "db"}
	queries     = []query{
		anchorQuery,
		{name: "web", service: "web"},
		{name: "api", service: "api", failover: true},
		{name: "web@eu", service: "web", dc: "eu"},
		{name: "key", key: localKey},
	}
	copiedKeyQuery = query{name: "key@eu", key: remoteKey, dc: "eu"}
)

type instance struct {
	service, id string
	in          *cluster
	// host is nil for an instance that is registered over HTTP. The field addr holds the address of
	// such an instance.
	host    *host
	addr    string
	drained bool
	// starting means that the instance may not have passed a check since it was registered anew.
	starting bool
}

// The truth type holds the expected state, which the readers should return. The test never derives
// this state from Muster's answers.
type truth struct {
	instances []*instance // all instances except that of the anchor service
	anchor    *instance
	failing   sync.Map // the IDs of instances that fail their checks
	keys      map[string]string
	writes    int
	// recent holds, for each query, every answer that has been correct since the last check that
	// ran while no fault was in effect.
	recent map[query][]string
	// recentProblems is like recent, for the problems of services, hosts and the link.
	recentProblems []problemSet
	vanished       []string // the services whose last instance expired, and had no host
	storeFull      bool
	shortLived     bool  // certificates last only for shortLifetime
	token          int64 // the highest fencing token so far
	locks          int
}

func (w *world) initTruth() {
	w.keys = map[string]string{localKey: "v0", remoteKey: "v0"}
	w.recent = map[query][]string{}
	w.shortLived = w.plan[0].lifetime == shortLifetime
	w.anchor = &instance{service: "db", id: "db-1", in: w.local, addr: w.instanceAddress()}
	for _, h := range w.hosts {
		for _, service := range h.services {
			w.instances = append(w.instances, &instance{service: service, id: h.name + "-" + service, in: w.local, host: h})
		}
	}
	for n, service := range []string{"web", "web", "api"} {
		w.instances = append(w.instances, &instance{service: service, id: "eu-" + strconv.Itoa(n+1), in: w.remote, addr: w.instanceAddress()})
	}
}

func (w *world) instancesWhere(keep func(*instance) bool) []*instance {
	return slices.DeleteFunc(slices.Clone(w.instances), func(i *instance) bool { return !keep(i) })
}

func (w *world) instancesIn(c *cluster) []*instance {
	return w.instancesWhere(func(i *instance) bool { return i.in == c })
}

func (w *world) healthy(i *instance) bool {
	_, failing := w.failing.Load(i.id)
	return !failing
}

// serving returns the addresses that should get a service's traffic in one cluster.
func (w *world) serving(c *cluster, service string, withLockedOut bool) string {
	var addrs []string
	for _, i := range append(w.instancesIn(c), w.anchor) {
		switch {
		case i.service != service || i.drained || !w.healthy(i):
		case i.host == nil:
			addrs = append(addrs, i.addr)
		case !i.host.dead && (withLockedOut || !i.host.lockedOut):
			addrs = append(addrs, i.host.addr)
		}
	}
	return canonical(addrs)
}

func canonical(addrs []string) string { return strings.Join(slices.Sorted(slices.Values(addrs)), " ") }

// answers returns the correct answers to q. While an agent is denied write access there are two
// correct answers, because the agent's healthy instances may or may not have expired.
func (w *world) answers(q query) []string {
	if q.key != "" {
		return []string{w.keys[q.key]}
	}
	var all []string
	for _, withLockedOut := range []bool{true, false} {
		addrs := w.serving(w.local, q.service, withLockedOut)
		if q.dc != "" || q.failover && addrs == "" {
			addrs = w.serving(w.remote, q.service, withLockedOut)
		}
		all = append(all, addrs)
	}
	return slices.Compact(all)
}

// remember records the answers that are correct now. Call it before the expected state changes.
func (w *world) remember() {
	w.recentProblems = append(w.recentProblems, w.registryProblems())
	for _, q := range queries {
		w.recent[q] = append(w.recent[q], w.answers(q)...)
	}
}

func (i *instance) path() string { return "/v1/services/" + i.service + "/instances/" + i.id }

// register registers an instance that has no agent.
func (w *world) register(i *instance) {
	i.in.call(http.MethodPut, i.path(), fmt.Sprintf(`{"endpoints": [{"name": "http", "addr": %q, "port": 80}], "ttl": "1h"}`, i.addr))
}

func (w *world) setHealthy(i *instance, healthy bool) {
	w.remember()
	status := "passing"
	if healthy {
		w.failing.Delete(i.id)
	} else {
		status = "critical"
		w.failing.Store(i.id, true)
	}
	w.logf("%s is %s", i.id, status)
	if i.host == nil {
		i.in.call(http.MethodPut, i.path()+"/health", fmt.Sprintf(`{"status": %q}`, status))
	}
}

func (w *world) setDrained(i *instance, drained bool) {
	if i.drained == drained {
		return
	}
	w.remember()
	i.drained = drained
	if drained {
		w.logf("drain %s", i.id)
		i.in.call(http.MethodPut, i.path()+"/drain", `{"for": 86400}`)
	} else {
		w.logf("resume %s", i.id)
		i.in.call(http.MethodDelete, i.path()+"/override", "")
	}
}

// serve makes instances healthy, ends their drains, and waits until the readers list them. Without
// the wait, a later check that expects an instance to be absent could pass on an outdated answer.
func (w *world) serve(instances ...*instance) {
	for _, i := range instances {
		w.setHealthy(i, true)
		w.setDrained(i, false)
	}
	w.check()
}

// registersAnew records that a host's new agent may not find the registrations of its predecessor.
func (w *world) registersAnew(h *host) {
	for _, i := range w.instances {
		i.starting = i.starting || i.host == h
	}
}

// webOn returns a host's instance of the service "web".
func (w *world) webOn(h *host) *instance {
	return w.instancesWhere(func(i *instance) bool { return i.host == h && i.service == "web" })[0]
}

// flip changes the health of an instance. It also ends any drain of the instance, because a drain
// would hide the change.
func (w *world) flip(i *instance) {
	w.setDrained(i, false)
	w.setHealthy(i, !w.healthy(i))
}

func (w *world) keyOf(c *cluster) string {
	if c == w.remote {
		return remoteKey
	}
	return localKey
}

func (w *world) changeKey(c *cluster) {
	w.remember()
	w.writes++
	key := w.keyOf(c)
	w.keys[key] = "v" + strconv.Itoa(w.writes)
	w.logf("%s is %s", key, w.keys[key])
	c.put(key, w.keys[key])
}

// changeIn changes a key and an instance's health in one cluster, and sometimes drains another
// instance.
func (w *world) changeIn(c *cluster) {
	w.changeKey(c)
	running := w.instancesWhere(func(i *instance) bool { return i.in == c && (i.host == nil || i.host.up.Load()) })
	flipped, other := pick(w, running), pick(w, running)
	w.flip(flipped)
	if other != flipped {
		w.setDrained(other, w.rng.IntN(3) == 0)
	}
}

func (w *world) change() {
	w.changeIn(w.local)
	w.changeIn(w.remote)
}

// saveTruth saves the part of the expected state that a restore of the cluster rolls back. That
// part consists of the keys, the drains, and the health of instances without an agent. The returned
// function resets the expected state to the saved values.
func (w *world) saveTruth(c *cluster) (revert func()) {
	type state struct{ drained, healthy bool }
	value, saved := w.keys[w.keyOf(c)], map[*instance]state{}
	for _, i := range w.instancesIn(c) {
		saved[i] = state{i.drained, w.healthy(i)}
	}
	return func() {
		w.remember()
		w.keys[w.keyOf(c)] = value
		for i, s := range saved {
			i.drained = s.drained
			switch {
			case i.host != nil:
			case s.healthy:
				w.failing.Delete(i.id)
			default:
				w.failing.Store(i.id, true)
			}
		}
	}
}
