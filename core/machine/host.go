package machine

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/keyspace"
)

// This file applies keyspace.Host to the requests of enrolled agents and of their local programs. As
// for other users, the keys and leases of all branches of a txn are checked. The rules on stored and
// new records apply only to the branches that are executed, so that a registrar can guard its writes
// with comparisons. That reveals nothing, because an agent may read those records.

// ErrHostRule marks an auth.ErrPermissionDenied whose text says which rule an enrolled agent broke.
var ErrHostRule = fmt.Errorf("%w", auth.ErrPermissionDenied)

// denied converts a keyspace.Refusal to an ErrHostRule, and returns other errors unchanged.
func denied(err error) error {
	if refusal, ok := errors.AsType[keyspace.Refusal](err); ok {
		return fmt.Errorf("%w: %s", ErrHostRule, string(refusal))
	}
	return err
}

// checkTarget is checkWrite for the target of a put or a delete. For a key that the host rule
// governs, checkHostWrites completes the check when the command is applied.
func (p Permit) checkTarget(key, end []byte, deletes bool) error {
	h := p.access.Host()
	if h != nil && len(end) == 0 && h.Governs(key) {
		if deletes {
			return denied(h.CheckDelete(p.stored, key))
		}
		return denied(h.CheckKey(key))
	}
	err := p.checkWrite(key, end)
	if h != nil && errors.Is(err, auth.ErrPermissionDenied) {
		return cmp.Or(denied(h.ExplainClosed(key)), err)
	}
	return err
}

// explainCompare adds the remedy to the refusal of a comparison. A registration begins by comparing
// its instance's key, which a Unix user whose roles allow no lookups may not read.
func (p Permit) explainCompare(key []byte, err error) error {
	h := p.access.Host()
	if h != nil && h.UnixUser != "" && h.Governs(key) && errors.Is(err, auth.ErrPermissionDenied) {
		return cmp.Or(denied(h.CheckKey(key)), err)
	}
	return err
}

func (p Permit) stored(key []byte) (value []byte, lease int64, ok bool) {
	r, ok := p.state.Get(key)
	if !ok {
		return nil, 0, false
	}
	return r.Value(), r.Lease(), true
}

// checkHostLease is WriteLease for an agent or its local programs.
func (p Permit) checkHostLease(h *keyspace.Host, id int64) error {
	if _, exists := p.leases.Lookup(id); !exists {
		return nil // the request fails, or does nothing, as it would for any user
	}
	if h.Local != nil && p.users.IsHostLease(id) {
		return auth.ErrPermissionDenied
	}
	return denied(h.CheckLease(p.stored, id, p.leases.Keys(id), func(key []byte) error { return p.checkWrite(key, p.expiryEnd(key)) }))
}

// From ownLeaseSince, an agent may attach a key to one of its own leases whatever else that holds.
// The other keys gain nothing from it, and checking them would be most of the cost of a write.
const ownLeaseSince Level = 4

func (p Permit) isOwnLease(id int64) bool {
	h := p.access.Host()
	return h != nil && p.level >= ownLeaseSince && h.Owns(id)
}

// checkGrant keeps the lease IDs of each agent for that agent.
func (p Permit) checkGrant(id int64) error {
	if p.access.IsAgent() {
		return denied(p.access.Host().CheckGrant(id))
	}
	if p.users.IsHostLease(id) {
		return auth.ErrPermissionDenied
	}
	return nil
}

// checkHostWrites checks the records that an agent's command is about to replace and to store.
func (m *Machine) checkHostWrites(p Permit, h *keyspace.Host, r *txnRequest) error {
	tx := m.kv.Begin()
	run := txnRun{state: tx}
	run.choosePath(r)
	tx.Commit() // only ends the transaction, which wrote nothing
	return denied(h.CheckWrites(p.stored, run.appendWrites(nil, r)))
}

// appendWrites appends the writes of single keys on the chosen path to writes.
func (t *txnRun) appendWrites(writes []keyspace.Write, r *txnRequest) []keyspace.Write {
	_, ops := t.nextBranch(r)
	for i := range ops {
		switch o := &ops[i]; {
		case o.kind == opPut:
			writes = append(writes, keyspace.Write{Key: o.put.key, Value: o.put.value, Lease: o.put.lease, Inherits: o.put.ignoreValue || o.put.ignoreLease})
		case o.kind == opDelete && len(o.del.end) == 0:
			writes = append(writes, keyspace.Write{Key: o.del.key, Delete: true})
		case o.kind == opTxn:
			writes = t.appendWrites(writes, o.txn)
		}
	}
	return writes
}

// authorizeHost checks an agent's Put, DeleteRange or Txn.
func (m *Machine) authorizeHost(p Permit, h *keyspace.Host, kind Kind, body []byte) (err error) {
	r := &m.txn
	switch r.reset(); kind {
	case Put:
		r.success = append(r.success, operation{kind: opPut})
		err = r.success[0].put.parse(body)
	case DeleteRange:
		r.success = append(r.success, operation{kind: opDelete})
		err = r.success[0].del.parse(body)
	default:
		err = r.parse(body, 0)
	}
	if err == nil {
		err = p.checkTxn(r)
	}
	if err == nil {
		// The limit on the number of operations bounds the cost of the comparisons.
		err = r.check(int(m.settings.MaxTxnOps))
	}
	if err != nil {
		return err
	}
	return m.checkHostWrites(p, h, r)
}

// isReservedForHost reports whether id is a lease ID that an agent may be granted in a full store.
func (m *Machine) isReservedForHost(id int64) bool {
	return keyspace.IsReservedHostLease(id) && m.auth.IsHostLease(id)
}
