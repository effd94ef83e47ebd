package balance

import (
	"slices"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

// An incarnation is what an instance's record says about the process behind it. It leaves out the
// revision and the epoch, which also change when health is reported and when an agent restarts.
type incarnation struct {
	id    string
	start int64 // 0 if the record has no start time, as after a registration over HTTP
	lease int64 // set only if start is 0
	// down is set while a registrar's checks fail. An agent's record outlasts the process, so their
	// recovery is its only sign of a restart. probed is set if one of them is no ttl check, whose
	// status the process reports itself.
	down, probed bool
}

func incarnationOf(i *catalog.InstanceView) incarnation {
	c := incarnation{id: i.Instance.ID, start: i.Instance.StartUnixMS}
	if c.start == 0 {
		c.lease = i.Lease
	}
	if i.Health == nil {
		return c
	}

	for id, status := range i.Health.Checks {
		if status == registry.StatusCritical {
			// The record does not give a check's kind, but that is its default ID.
			_, reported := i.Health.Reports[id]
			c.down, c.probed = true, c.probed || (!reported && id != registry.CheckTTL.String())
		}
	}
	return c
}

// An occupant is the endpoint at an address, with the instances that are registered there. There
// may be several, as when a process restarts under a new ID before its old record expires.
type occupant struct {
	*endpoint
	records []incarnation
	serving bool
}

// isReplacedBy reports whether the record c belongs to a new process, which needs a new endpoint.
//
// Only a new start time proves a restart. A new lease or a recovery may have other causes, so they
// count only if there is a penalty to lift. Otherwise an instance that renews its registration by
// repeating it would lose its connections each time, and never finish its slow start.
func (o occupant) isReplacedBy(c incarnation) bool {
	known := slices.IndexFunc(o.records, func(old incarnation) bool {
		return old.id == c.id && old.start == c.start && old.lease == c.lease
	})
	if known < 0 {
		return c.start != 0 || o.isPenalized()
	}
	old := o.records[known]
	return old.down && !c.down && o.isPenalized() && (old.probed || !o.isEjectedForAnswers())
}

// A roster maps addresses to their occupants. It includes instances that are not serving, so that
// they keep their penalties.
type roster map[hostPort]occupant

type hostPort struct {
	host string
	port uint32
}

// enter adds the instances to r. Each address keeps the endpoint that it has in old, unless its
// process has restarted. Requests that are still under way then count against the old endpoint.
func (r roster) enter(found listeners, old roster) {
	for i, at := range found {
		addr, c := hostPort{at.Addr, at.Port}, incarnationOf(i)
		o, previous := r[addr], old[addr]
		if o.endpoint == nil {
			o.endpoint = previous.endpoint
		}
		if o.endpoint == nil {
			o.endpoint = &endpoint{addr: address(at), born: time.Now()}
		} else if o.endpoint == previous.endpoint && previous.isReplacedBy(c) {
			o.endpoint = previous.successor(time.Now(), c.start != 0)
		}
		o.records, o.serving = append(o.records, c), o.serving || i.Serving
		r[addr] = o
	}
}

// liftsPenalty reports whether one of the instances has replaced a process that has a penalty in old.
func (r roster) liftsPenalty(found listeners, old roster) bool {
	for _, at := range found {
		addr := hostPort{at.Addr, at.Port}
		if e := old[addr].endpoint; e != nil && e != r[addr].endpoint && e.isPenalized() {
			return true
		}
	}
	return false
}
