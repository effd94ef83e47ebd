package member

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
	"github.com/musterhq/muster/sdk"
)

const (
	// The most events for one service and user in an hour. A program can send the same requests as
	// an operator, and must not displace the other changes.
	maxOwnerRemovals = 3
	maxOtherRemovals = 10

	maxRemovers      = 10_000 // that are counted at a time
	maxRemovalEvents = 500    // of one command
)

// A removalRecorder describes who has deregistered instances or forgotten services. An owner's
// removal of its own instance is routine, unless it leaves the service without any. Only the
// goroutine that applies commands may use a removalRecorder.
type removalRecorder struct {
	hour   int64 // by the leader's clock, so that the members record the same events
	counts map[remover]int
}

type remover struct {
	service, user string
	isOwner       bool
}

// describe returns at most one deregistration for each service.
func (r *removalRecorder) describe(c machine.Encoded, changes []mvcc.Event, m *machine.Machine) []history.Event {
	if c.Kind == machine.LeaseExpire || !slices.ContainsFunc(changes, isRemoval) {
		return nil
	}

	command := newRemovalCommand(c.Decode(), changes)
	events := command.forgottenServices()
	for _, refs := range command.removedInstances() {
		if len(events) >= maxRemovalEvents {
			break
		}
		if e, ok := r.describeService(command, refs, m); ok {
			events = append(events, e)
		}
	}
	return events
}

func isRemoval(change mvcc.Event) bool {
	has := func(prefix string) bool { return bytes.HasPrefix(change.KV.Key(), []byte(prefix)) }
	return change.Delete && (has(keyspace.Instances) || has(keyspace.Kept) || has(keyspace.Vanished))
}

// describeService describes the removal of one service's instances, unless it is routine.
func (r *removalRecorder) describeService(
	c *removalCommand, refs []registry.Ref, m *machine.Machine,
) (history.Event, bool) {
	ref := refs[0]
	e := newServiceEvent("service deregister", ref.NS, ref.Svc)
	instances := string(e.Key)
	e.Detail += "/" + ref.ID
	if len(refs) > 1 {
		e.Detail += fmt.Sprintf(" and %d more", len(refs)-1)
	}

	if stored := c.written[ref.NoteKey()]; stored != nil {
		e.Hosts = c.hostsOf(refs)
		var note registry.Note
		_ = json.Unmarshal(stored, &note) // an invalid note has no reason
		e.Views = []history.View{{Keys: []string{instances}, Detail: e.Detail, Hosts: e.Hosts}}
		e.Key, e.Detail = []byte(ref.NoteKey()), e.Detail+quoteReason(note.Reason)
		return e, true
	}

	limit := maxOtherRemovals
	if c.byOwner {
		if m.Count(instances, sdk.PrefixEnd(instances)) > 0 {
			return e, false
		}
		limit, e.Detail = maxOwnerRemovals, e.Detail+", which left no instance"
	}
	n := r.count(remover{e.Services[0], c.User, c.byOwner}, c.Time)
	if n == limit {
		e.Detail += "; repetitions in this hour are not listed"
	}
	e.Hosts = c.hostsOf(refs)
	return e, n <= limit
}

// count adds a removal at a time in Unix nanoseconds, and returns their number in that hour.
func (r *removalRecorder) count(who remover, at int64) int {
	if hour := at / int64(time.Hour); hour != r.hour || r.counts == nil || len(r.counts) >= maxRemovers {
		r.hour, r.counts = hour, map[remover]int{}
	}
	r.counts[who]++
	return r.counts[who]
}

// newServiceEvent returns a change that the readers of a service's instances may see.
func newServiceEvent(action, ns, svc string) history.Event {
	name := hostrecord.ServiceName(ns, svc)
	return history.Event{
		Kind: history.Change, Action: action, Detail: name, Services: []string{name},
		Key: []byte(registry.Ref{NS: ns, Svc: svc}.InstanceKey()),
	}
}

// A removalCommand is a command that has deleted records of the registry.
type removalCommand struct {
	machine.Command
	deleted []mvcc.Record
	written map[string][]byte
	// previous holds the last values of the deleted records.
	previous map[string][]byte
	// byOwner is set if the command ends a lease, or only deletes what a lease holds. An eviction
	// also names the lease, but leaves a marker for the owner.
	byOwner bool
	// bySweep is set for nested transactions, with which the leader maintains its own records.
	bySweep bool
}

func newRemovalCommand(command machine.Command, changes []mvcc.Event) *removalCommand {
	c := &removalCommand{Command: command, written: map[string][]byte{}, previous: map[string][]byte{}}
	for _, change := range changes {
		if isRemoval(change) {
			c.deleted, c.previous[string(change.KV.Key())] = append(c.deleted, change.KV), change.Prev.Value()
		} else if !change.Delete {
			c.written[string(change.KV.Key())] = change.KV.Value()
		}
	}

	var txn pb.TxnRequest
	if c.Kind == machine.Txn {
		_ = proto.Unmarshal(c.Body, &txn) // the machine has accepted it
	}
	isLease := func(c *pb.Compare) bool { return c.GetTarget() == pb.Compare_LEASE }
	c.byOwner = c.Kind == machine.LeaseRevoke || (len(c.written) == 0 && slices.ContainsFunc(txn.GetCompare(), isLease))
	c.bySweep = slices.ContainsFunc(txn.GetSuccess(), func(op *pb.RequestOp) bool { return op.GetRequestTxn() != nil })
	return c
}

// removedInstances returns the instances that a client chose to remove, grouped by service.
func (c *removalCommand) removedInstances() (groups [][]registry.Ref) {
	index := map[registry.Ref]int{}
	for _, tombstone := range c.deleted {
		ref, ok := c.parseInstance(tombstone)
		if !ok {
			continue
		}

		service := registry.Ref{NS: ref.NS, Svc: ref.Svc}
		if i, ok := index[service]; ok {
			groups[i] = append(groups[i], ref)
		} else {
			index[service], groups = len(groups), append(groups, []registry.Ref{ref})
		}
	}
	return groups
}

// hostsOf returns the hosts on which removed instances ran.
func (c *removalCommand) hostsOf(refs []registry.Ref) []string {
	nodes := make([]string, len(refs))
	for i, ref := range refs {
		nodes[i] = nodeOf(ref, c.previous[ref.InstanceKey()])
	}
	return history.Union(nodes)
}

func (c *removalCommand) parseInstance(tombstone mvcc.Record) (registry.Ref, bool) {
	key, cause := string(tombstone.Key()), removal.OfOrigin(tombstone.Origin())
	if ref, ok := kept.ParseKey(key); ok {
		return ref, !c.bySweep
	}
	kind, ref, err := registry.ParseKey(key)
	failed := cause == removal.Crashed || cause == removal.ChecksFailed
	return ref, err == nil && kind == registry.KindInstance && !failed
}

// forgottenServices describes the outages that a client has declared to be over.
func (c *removalCommand) forgottenServices() (events []history.Event) {
	for _, tombstone := range c.deleted {
		name, isVanished := strings.CutPrefix(string(tombstone.Key()), keyspace.Vanished)
		if !isVanished || c.bySweep || len(events) == maxRemovalEvents {
			continue
		}
		if _, ref, err := registry.ParseKey(keyspace.Services + name); err == nil {
			events = append(events, newServiceEvent("service forget", ref.NS, ref.Svc))
		}
	}
	return events
}
