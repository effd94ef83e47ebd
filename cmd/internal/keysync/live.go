package keysync

import (
	"context"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

// This file and its siblings live_*.go apply one rule to live records, which are the keys that the
// recipes and Muster's programs maintain: a plan brings back a live record that is missing, and may
// raise a sequence number, but it changes or deletes no other. Live records have no type in the
// store, so they are recognized by their keys and values.

var (
	// programRecord matches the records that agents, links, backup runners and the leader write.
	programRecord = prefixes{
		keyspace.Hosts, keyspace.Vanished, keyspace.Links, keyspace.Backups, keyspace.Addresses,
		keyspace.Drains, keyspace.Passed,
	}
	// clusterRecord matches the records that describe one cluster, and mean nothing in another.
	clusterRecord = prefixes{
		keyspace.Hosts, keyspace.Vanished, keyspace.Links, keyspace.Backups, keyspace.Replicas, keyspace.DataCentre,
		keyspace.Suspects, keyspace.Kept, keyspace.Drains, keyspace.Passed, configrecord.Root,
	}

	// participant matches what follows NAME/ in the key of a recipe's client: LEASE-NONCE.
	participant = lazyregexp.New(`^[0-9a-f]+-[0-9a-f]{16}$`)
	// numberPair matches a counter's record of an addition.
	numberPair   = lazyregexp.New(`^\d+ -?\d+$`)
	barrierState = lazyregexp.New(`^\s*(raised|lowered)\s*$`)
	roundState   = lazyregexp.New(`^(open|done|broken) \d+( \d+)?$`)
)

type prefixes []string

// match reports whether key has one of the prefixes.
func (p prefixes) match(key string) bool {
	return slices.ContainsFunc(p, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
}

// replicaPrefix holds the copies of other data centres. A link writes the missing ones itself, and
// would never remove an instance that a plan had added.
const replicaPrefix = keyspace.Replicas

// IsLocal reports whether a key would do harm if it were copied to another cluster without its
// lease: it represents a waiter or a queue's consumer, or describes the cluster that holds it.
func IsLocal(key string) bool {
	return strings.HasPrefix(key, keyspace.WaiterMarks) || clusterRecord.match(key) || isConsumerKey(key)
}

// A usage says what the clients' keys below a key reveal about it.
type usage int

const (
	unused  usage = iota
	joined        // it belongs to some recipe
	counted       // it is a counter
)

// usages holds the usage of each key that has clients in the wanted or the current state.
type usages map[string]usage

// note records e if it is the key of a recipe's client. e may be nil.
func (u usages) note(e *entry) {
	if e == nil || !e.leased() {
		return
	}
	i := strings.LastIndexByte(e.key, '/')
	switch {
	case i < 0 || !participant.MatchString(e.key[i+1:]):
	case numberPair.Match(e.value):
		u[e.key[:i]] = counted
	default:
		u[e.key[:i]] = max(u[e.key[:i]], joined)
	}
}

// A protector applies the rule for live records to a plan.
type protector struct {
	Cluster
	plan   *Plan
	since  int64 // the revision of the wanted state in this cluster, or 0 if it has none
	leases leaseCache

	queues, topics map[string][]*Change // by prefix
	sequences      map[string]*Change   // by key
	pauses         map[string]*Change   // by prefix
}

// protectLive drops or rewrites the changes that would damage live records.
func (c Cluster) protectLive(ctx context.Context, p *Plan, since int64, used usages) error {
	k := &protector{
		Cluster: c, plan: p, since: since, leases: leaseCache{},
		queues: map[string][]*Change{}, topics: map[string][]*Change{}, sequences: map[string]*Change{},
		pauses: map[string]*Change{},
	}
	for i := range p.Changes {
		k.classify(&p.Changes[i], used[p.Changes[i].Key])
	}
	for _, step := range []func(context.Context) error{k.checkLeases, k.raiseSequences, k.restoreTopics, k.restoreQueues} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	for _, change := range p.Changes {
		if change.skip != "" {
			p.leaveOut(change.Key, change.skip)
		}
	}
	p.Changes = slices.DeleteFunc(p.Changes, func(c Change) bool { return c.skip != "" })
	slices.SortFunc(p.Changes, func(a, b Change) int { return strings.Compare(a.Key, b.Key) })
	return nil
}

// classify decides a change, or files it for the step that does.
func (k *protector) classify(c *Change, use usage) {
	value := c.New
	if c.Action == Delete {
		value = c.Old
	}
	_, isNumber := sequenceNumber(value)
	if item, ok := parseItemKey(c.Key); ok {
		k.queues[item.queue] = append(k.queues[item.queue], c)
		return
	}
	if queue, ok := pausedQueue(c.Key); ok {
		c.onlyIfMissing(record)
		k.pauses[queue] = c
		return
	}
	if topic, ok := topicOf(c.Key, value); ok {
		k.topics[topic] = append(k.topics[topic], c)
		if c.Key == topic+tailName {
			c.kind, k.sequences[c.Key] = sequence, c
		}
		return
	}
	switch {
	case strings.HasPrefix(c.Key, replicaPrefix), strings.HasPrefix(c.Key, keyspace.Kept):
		c.skip = InUse
	case isNumber && use == counted:
		c.kind, k.sequences[c.Key] = sequence, c
	case overrideKey.match(c.Key) && c.lease != 0:
		c.onlyIfMissing(override)
	case programRecord.match(c.Key), c.lease != 0,
		barrierState.Match(value) && (c.Action != Update || barrierState.Match(c.Old)),
		roundState.Match(value) && use != unused,
		isNumber && use != unused && c.Action == Delete: // a semaphore's limit is otherwise a setting
		c.onlyIfMissing(record)
	}
}

// A liveKind says which live record a change writes. Changes are made in the order of their kinds.
type liveKind int

const (
	// sequence is a topic's tail or a counter. It comes first, so that no client takes a number that
	// the plan is about to restore.
	sequence liveKind = iota - 2
	// override is a drain, maintenance or weight. It precedes the instances that it affects.
	override
	ordinary // not a live record
	record   // one that needs no special treatment
	message  // of a topic
	// itemState makes a queue's item available, so it follows the key with the item's value.
	itemState
)

// onlyIfMissing keeps the change only if it brings back a missing record.
func (c *Change) onlyIfMissing(kind liveKind) {
	c.kind = kind
	if c.Action != Create && c.skip == "" {
		c.skip = InUse
	}
}
