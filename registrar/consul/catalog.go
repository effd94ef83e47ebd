package consul

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"hash/maphash"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/registrar/internal/consuljson"
	"github.com/musterhq/muster/sdk"
)

// Writes to the catalog use the caller's identity. Each transaction is conditional on the node's
// address key and rewrites it, so the writes to one node are serialized across all agents, and a
// catalog that has reached that key's revision lists all of the node's services.

const (
	// catalogWriteTimeout limits a request that writes to the registry.
	catalogWriteTimeout = 15 * time.Second
	// maxCatalogBatch and maxCatalogBytes limit the services in one transaction. A larger change is
	// not atomic, but repeating its request completes it.
	maxCatalogBatch = 48
	maxCatalogBytes = 512 << 10
)

func (a *API) registerExternal(r *request) error {
	var q consuljson.CatalogRegistration
	if err := r.decode(&q); err != nil {
		return err
	}
	named := ""
	if q.Service != nil {
		named = tableKey(strings.ToLower(cmp.Or(q.Service.Namespace, r.namespace())), q.Service.ID)
	}
	return a.editExternal(r, q.Node, q.Datacenter, named, func(n *externalNode, hasAgent bool) error {
		if hasAgent {
			return badRequest("node %q belongs to an agent or another program: use /v1/agent/service/register on that node, or choose another node name", q.Node)
		}
		return n.register(&q, r.namespace())
	})
}

func (a *API) deregisterExternal(r *request) error {
	var q consuljson.CatalogDeregistration
	if err := r.decode(&q); err != nil {
		return err
	}
	return a.editExternal(r, q.Node, q.Datacenter, "", func(n *externalNode, hasAgent bool) error {
		// An agent may have taken the name of an external node. Its services can still be removed.
		services := len(n.services)
		switch n.deregister(&q, r.namespace()); {
		case !hasAgent || len(n.services) < services:
			return nil
		case services > 0:
			return badRequest("node %q belongs to an agent or another program, so its external services can only be removed: "+
				"specify the ServiceID of one of them, or only the Node to remove them all with their checks", q.Node)
		}
		return badRequest("node %q belongs to an agent or another program: deregister its services there, or remove a dead node with 'muster ctl node forget %s'",
			q.Node, n.name)
	})
}

// editExternal applies edit to a node and stores the result. The argument named is the tableKey of
// the service that the request defines, if any.
func (a *API) editExternal(r *request, node, dc, named string, edit func(n *externalNode, hasAgent bool) error) error {
	if node == "" {
		return badRequest("Must provide node")
	}
	node = consulnode.Label(node)
	ctx, cancel := context.WithTimeout(r.Context(), catalogWriteTimeout)
	defer cancel()
	if err := cmp.Or(a.cfg.MayWrite(ctx, hostrecord.AddressKey(node)), a.ready(ctx, false)); err != nil {
		return err
	}
	if !a.isLocal(r) || dc != "" && !strings.EqualFold(dc, a.datacenter()) {
		return noPath(errors.New("the services of another data centre are read-only here: send the request to an agent there"))
	}
	unlock, err := a.catalogWrites.lock(ctx, node)
	if err != nil {
		return err
	}
	defer unlock()
	for attempt, backoff := 0, retry.Jittered(5*time.Millisecond, 200*time.Millisecond); ; attempt++ {
		rev, err := a.tryExternal(ctx, node, named, edit)
		if err == nil {
			a.awaitRevision(ctx, rev)
			return r.reply(true)
		}
		if !errors.Is(err, errRaced) || !retry.Sleep(ctx, backoff.Delay(attempt)) {
			return err
		}
	}
}

// tryExternal makes one attempt of editExternal, and returns a revision that includes its result.
func (a *API) tryExternal(ctx context.Context, node, named string, edit func(*externalNode, bool) error) (int64, error) {
	got, err := a.cfg.Client.Get(ctx, hostrecord.AddressKey(node))
	if err != nil {
		return 0, err
	}
	kv, recorded := got.First()
	instances, err := a.instancesAt(ctx, node, got.Header.Revision)
	if err != nil {
		return 0, err
	}
	record, _ := hostrecord.Decode[hostrecord.Address](kv.Value) // an unreadable record is not external
	n := newExternalNode(node, record, instances)
	external := n.addr != ""
	hasAgent := !external && (recorded || node == a.storedNode() || len(n.services) < len(instances))
	if err := edit(n, hasAgent); err != nil {
		return 0, err
	}
	changes, err := n.changes(instances, named, time.Now().UnixMilli())
	if err != nil {
		return 0, err
	}
	w := externalWrite{client: a.cfg.Client, node: node, rev: got.Header.Revision, nodeRev: kv.ModRevision, foreign: hasAgent}
	if external {
		w.value = kv.Value
	}
	err = w.apply(ctx, changes, n.record())
	return w.rev, err
}

// instancesAt returns a node's instances as of the revision rev or later.
func (a *API) instancesAt(ctx context.Context, node string, rev int64) ([]*catalog.InstanceView, error) {
	topic := catalog.NodeTopic("", node)
	defer a.cfg.Catalog.Pin(topic)()
	_, err := a.cfg.Catalog.Require(ctx, topic)
	if err == nil {
		err = a.cfg.Catalog.Await(ctx, rev)
	}
	var snap *catalog.Snapshot
	if err == nil {
		snap, err = a.cfg.Catalog.Require(ctx, topic)
	}
	if err != nil {
		return nil, readFailure(err)
	}
	return consulnode.Instances(snap, node), nil
}

// An instanceChange holds the values to store for an instance. A nil value deletes its key.
type instanceChange struct {
	ref              registry.Ref
	instance, health []byte
}

// changes compares the node's services with the instances that it was made from. The service named
// is always included, because a catalog may retain an instance that a restored store lacks.
func (n *externalNode) changes(before []*catalog.InstanceView, named string, now int64) (changes []instanceChange, err error) {
	old := map[registry.Ref]instanceChange{}
	for _, i := range before {
		if consulnode.IsExternal(&i.Instance) {
			old[i.Instance.Ref()] = encodeChange(&i.Instance, i.Health)
		}
	}
	wanted := map[registry.Ref]bool{}
	for _, key := range slices.Sorted(maps.Keys(n.services)) {
		in, h := n.records(n.services[key], now)
		c := encodeChange(&in, h)
		was := old[c.ref]
		if wanted[c.ref] {
			return nil, badRequest("service ID %q is too similar to another one on this node: choose another ID", in.OriginalID)
		}
		wanted[c.ref] = true
		if key != named && bytes.Equal(was.instance, c.instance) && bytes.Equal(was.health, c.health) {
			continue
		}
		if err := in.Validate(registry.Naming{}); err != nil {
			return nil, badRequest("service %.64q: %v", in.GivenName(), err)
		}
		changes = append(changes, c)
	}
	for _, i := range before {
		if ref := i.Instance.Ref(); old[ref].instance != nil && !wanted[ref] {
			changes = append(changes, instanceChange{ref: ref})
		}
	}
	return changes, nil
}

func encodeChange(in *registry.Instance, h *registry.Health) instanceChange {
	c := instanceChange{ref: in.Ref(), instance: in.Encode()}
	if h != nil {
		c.health = h.Encode()
	}
	return c
}

// An externalWrite stores the changes of one node.
type externalWrite struct {
	client  *sdk.Client
	node    string
	foreign bool   // the address key is not that of an external node, and is left alone
	value   []byte // of the address key; nil if it is missing
	nodeRev int64  // of the address key
	rev     int64  // of the last read or write
}

// apply stores the changes and the node's record. It returns errRaced if a key has changed.
func (w *externalWrite) apply(ctx context.Context, changes []instanceChange, record []byte) error {
	for {
		n := 0
		for size := 0; n < min(len(changes), maxCatalogBatch) && size < maxCatalogBytes; n++ {
			size += len(changes[n].instance) + len(changes[n].health)
		}
		txn, err := w.prepare(ctx, changes[:n])
		if err != nil {
			return err
		}
		value := record
		if changes = changes[n:]; len(changes) > 0 && w.value != nil {
			value = w.value // the record changes last, so that it does not announce unfinished work
		}
		if err := w.commit(ctx, txn, value); err != nil || len(changes) == 0 {
			return err
		}
	}
}

// prepare reads the keys of the changes, and returns a transaction for those that differ.
func (w *externalWrite) prepare(ctx context.Context, changes []instanceChange) (txn sdk.Txn, err error) {
	if len(changes) == 0 {
		return txn, nil
	}
	var read sdk.Txn
	for _, c := range changes {
		read.Then = append(read.Then, sdk.OpGet(c.ref.InstanceKey()), sdk.OpGet(c.ref.HealthKey()))
	}
	got, err := w.client.Txn(ctx, read)
	if err != nil {
		return txn, err
	}
	for k, c := range changes {
		instance, exists := got.Results[2*k].Get.First()
		health, _ := got.Results[2*k+1].Get.First()
		if node, owner := keyspace.Claims(instance.Value); exists && (node != w.node || owner != hostrecord.ExternalOwner) {
			return txn, badRequest("the instance %s is registered by another node or program: choose another service ID", c.ref)
		}
		txn.If = append(txn.If, sdk.CmpMod(c.ref.InstanceKey(), "=", instance.ModRevision))
		txn.Then = appendWrite(txn.Then, c.ref.InstanceKey(), instance.Value, c.instance)
		txn.Then = appendWrite(txn.Then, c.ref.HealthKey(), health.Value, c.health)
	}
	return txn, nil
}

// appendWrite appends the operation, if any, that changes a key from the value old to next.
func appendWrite(ops []sdk.Op, key string, old, next []byte) []sdk.Op {
	switch {
	case bytes.Equal(old, next):
		return ops
	case next == nil:
		return append(ops, sdk.OpDelete(key))
	}
	return append(ops, sdk.OpPut(key, next))
}

// commit runs txn, and sets the address key to value in it. If nothing differs, it writes nothing.
func (w *externalWrite) commit(ctx context.Context, txn sdk.Txn, value []byte) error {
	key := hostrecord.AddressKey(w.node)
	switch {
	case len(txn.Then) == 0 && bytes.Equal(value, w.value):
		return nil
	case w.foreign:
	case value == nil:
		txn.Then = append(txn.Then, sdk.OpDelete(key))
	default:
		txn.Then = append(txn.Then, sdk.OpPut(key, value))
	}
	txn.If = append(txn.If, sdk.CmpMod(key, "=", w.nodeRev))
	done, err := w.client.Txn(ctx, txn)
	if err != nil {
		return err
	}
	if !done.Succeeded {
		return errRaced
	}
	w.rev, w.value = done.Header.Revision, value
	if value != nil {
		w.nodeRev = w.rev
	}
	return nil
}

// nodeLocks keeps one agent's writes to a node from competing with each other. Nodes share a fixed
// number of locks.
type nodeLocks struct {
	once  sync.Once
	seed  maphash.Seed
	slots [64]chan struct{}
}

func (l *nodeLocks) lock(ctx context.Context, node string) (unlock func(), err error) {
	l.once.Do(func() {
		l.seed = maphash.MakeSeed()
		for i := range l.slots {
			l.slots[i] = make(chan struct{}, 1)
		}
	})
	slot := l.slots[maphash.String(l.seed, node)%uint64(len(l.slots))]
	if !chanutil.Acquire(ctx, slot) {
		return nil, ctx.Err()
	}
	return func() { <-slot }, nil
}
