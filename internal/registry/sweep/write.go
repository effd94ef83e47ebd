package sweep

import (
	"context"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

// sweptPrefixes lists the only prefixes under which a keyChange may write.
var sweptPrefixes = []string{
	hostrecord.HostPrefix, hostrecord.AddressPrefix, hostrecord.VanishedPrefix, registry.SuspectMark, keyspace.Kept,
	hostrecord.DrainPrefix, keyspace.Passed,
}

const (
	// maxBatch is the number of changes in one transaction.
	maxBatch = 100
	// retryAfter is the delay after a refused or failed write.
	retryAfter = 5 * time.Second
)

// A changeKind groups the changes that may share a transaction. A full store still accepts deletes,
// and a quota on one prefix must not block the puts under another.
type changeKind int

const (
	deletes changeKind = iota
	vanishedPuts
	hostPuts
	addressPuts
	keptPuts
	drainPuts
	passedPuts
	changeKinds
)

// A keyChange puts or deletes a key, provided that the key still has the revision rev.
type keyChange struct {
	key   string
	rev   int64  // 0 if the key must not exist
	value []byte // nil deletes the key
	lease int64  // the lease to attach the key to, if any
	keep  bool   // only check the revision
	// with is another change that is made together with this one, or not at all.
	with *keyChange
	// withoutInstances, if set, names a service as "ns/svc" that must have no instances.
	withoutInstances string
}

// changeOf returns a change that deletes the key as it is in v.
func changeOf(v *machine.View, key string) keyChange {
	c := keyChange{key: key}
	if r, ok := v.KV.Get([]byte(key)); ok {
		c.rev = r.ModRevision()
	}
	return c
}

// A plan holds the changes of one round, by kind.
type plan [changeKinds][]keyChange

func (p *plan) hasRoom(kind changeKind) bool { return len(p[kind]) < maxChanges }

func (p *plan) add(kind changeKind, c keyChange) {
	if p.hasRoom(kind) {
		p[kind] = append(p[kind], c)
	}
}

func (p *plan) isEmpty() bool {
	return !slices.ContainsFunc(p[:], func(changes []keyChange) bool { return len(changes) > 0 })
}

// write makes the planned changes. While the store is full, puts use the reserve above the quota.
// Changes that are refused wait in the sweep's state.
func (s *Sweeper) write(ctx context.Context, v *machine.View, p *plan, now time.Time) {
	for kind, changes := range p {
		if now.Before(s.retryAt[kind]) {
			continue
		}
		for batch := range slices.Chunk(changes, batchSize(v)) {
			err := s.commit(ctx, batch)
			if err != nil && !s.failing[kind] && s.node.Leader() == s.node.ID() {
				s.log.Warn("cannot update the records of lost hosts and vanished services; retrying", "error", err)
			}
			s.failing[kind] = err != nil
			if err != nil {
				s.retryAt[kind] = now.Add(retryAfter)
				break
			}
		}
	}
}

// batchSize returns the number of changes that fit in one transaction.
func batchSize(v *machine.View) int {
	// A nested transaction may have only the operations that its parent leaves over.
	if limit := int(v.Settings.MaxTxnOps); limit > 0 {
		return max(1, min(maxBatch, limit-2))
	}
	return maxBatch
}

// A writer replicates changes in the name of the sweep.
type writer struct {
	node    Node
	journal *journal.Journal
}

// commitAll is like commit, but uses as many transactions as necessary.
func (w writer) commitAll(ctx context.Context, changes []keyChange) error {
	for batch := range slices.Chunk(changes, batchSize(w.node.View())) {
		if err := w.commit(ctx, batch); err != nil {
			return err
		}
	}
	return nil
}

// commit makes the changes in one transaction, each under its own conditions.
//
// Members authorize a replicated write by its user, and root is the only user that always exists.
// The sweep therefore writes as root, and txn confines it to sweptPrefixes. Members admit the
// puts to the reserve only because they are root's and nested; see keyspace.IsRecord.
func (w writer) commit(ctx context.Context, changes []keyChange) error {
	var all pb.TxnRequest
	for _, c := range changes {
		txn, err := c.txn()
		if err != nil {
			return err
		}
		all.Success = append(all.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: txn}})
	}
	return w.propose(ctx, machine.Txn, &all)
}

// propose replicates a request as root.
func (w writer) propose(ctx context.Context, kind machine.Kind, request proto.Message) error {
	return ProposeAsRoot(ctx, w.node, w.journal, ownAuthor, kind, request)
}

// ProposeAsRoot replicates a request as root, and records its author in the journal.
func ProposeAsRoot(
	ctx context.Context, node Node, j *journal.Journal, author string, kind machine.Kind, request proto.Message,
) error {
	body, err := proto.Marshal(request)
	if err != nil {
		return err
	}
	user, users := "", node.View().Auth
	if users.Enabled {
		user = auth.Root
	}
	result, err := node.Propose(ctx, kind, body, user, users.Revision)
	if err == nil {
		j.Attribute(result.Rev, node.ID(), result.ID, author)
	}
	return err
}

func (c *keyChange) txn() (*pb.TxnRequest, error) {
	txn := &pb.TxnRequest{}
	if c.withoutInstances != "" {
		key, end := instancesOf(c.withoutInstances)
		txn.Compare = append(txn.Compare, &pb.Compare{Key: key, RangeEnd: end, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{}})
	}
	for ; c != nil; c = c.with {
		if !c.keep && !machine.HasAnyPrefix(c.key, sweptPrefixes) {
			return nil, fmt.Errorf("the sweep may not write the key %q", c.key)
		}
		key := []byte(c.key)
		op := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}}
		if c.value != nil {
			op.Request = &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: c.value, Lease: c.lease}}
		}
		txn.Compare = append(txn.Compare, &pb.Compare{Key: key, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: c.rev}})
		if !c.keep {
			txn.Success = append(txn.Success, op)
		}
	}
	return txn, nil
}
