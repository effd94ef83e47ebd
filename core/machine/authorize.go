package machine

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/interval"
)

// Permit is what one user may do, by one state's users, roles and leases. It is the
// only place where a request is walked for what it touches: commands when they are
// applied, reads by the view that answers them.
type Permit struct {
	access *auth.Access
	leases interface{ Keys(id int64) [][]byte }
	state  keyReader
	user   string
	level  Level
	passed map[int64]bool // leases that a txn was let write to: each may have many keys
}

// keyReader reads the keys of one state. Unlike method values, it costs a Permit no allocation.
type keyReader interface {
	Get(key []byte) (mvcc.Record, bool)
	RangeEach(mvcc.RangeOptions, func(mvcc.Record) bool) error
}

// betweenCommands is the keyReader of a machine that has no open transaction.
type betweenCommands struct{ m *Machine }

func (b betweenCommands) Get(key []byte) (mvcc.Record, bool) { return b.m.get(key) }

func (b betweenCommands) RangeEach(o mvcc.RangeOptions, yield func(mvcc.Record) bool) error {
	tx := b.m.kv.Begin()
	defer tx.Commit() // nothing was written
	return tx.RangeEach(o, yield)
}

// Permit says what a user may do who was recognised at a revision of users and roles.
func (v *View) Permit(user string, revision uint64) (Permit, error) {
	a, err := v.Auth.Access(user, revision)
	return Permit{access: a, leases: v.Leases, state: v.KV, user: user, level: v.Level}, err
}

// PermitReads is for a part of the program that may read the keys that begin so, and
// do nothing else.
func (v *View) PermitReads(prefix string) Permit {
	return Permit{access: auth.Reads(prefix), leases: v.Leases, state: v.KV}
}

// Read refuses a range that isn't open to reading whole. Range and watch ask this.
func (p Permit) Read(key, end []byte) error { return p.access.Read(key, end) }

// ReadRange is Read for a range in another form.
func (p Permit) ReadRange(r interval.Range) error { return p.access.ReadRange(r) }

// Readable returns the parts of a range that ReadRange allows, in order.
func (p Permit) Readable(r interval.Range) []interval.Range { return p.access.Readable(r) }

// Txn refuses a txn that touches anything closed, on whichever path through it:
// which one is taken would tell about keys as well.
func (p Permit) Txn(r *pb.TxnRequest) error {
	if p.access.All() {
		return nil
	}
	return p.txn(txnOf(r))
}

// ReadLease refuses a lease with a key that isn't open to reading.
func (p Permit) ReadLease(id int64) error { return p.lease(id, p.access.Read) }

// WriteLease refuses a lease with a key that isn't open to writing: renewing, revoking
// it or putting a key under it decides how long that one lives.
func (p Permit) WriteLease(id int64) error { return p.lease(id, p.write) }

func (p Permit) lease(id int64, allowed func(key, end []byte) error) error {
	if p.access.All() || id == 0 {
		return nil
	}
	for _, key := range p.leases.Keys(id) {
		var end []byte // a directory of v2 takes along all that lies in it
		if r, ok := p.state.Get(key); ok {
			end = dirEnd(key, Origin(r.Origin()))
		}
		if err := allowed(key, end); err != nil {
			return err
		}
	}
	return nil
}

func (p Permit) put(r *putRequest) error {
	if err := p.write(r.key, dirEnd(r.key, r.origin)); err != nil {
		return err
	}
	if err := p.putMark(r); err != nil {
		return err
	}
	if r.prevKV {
		if err := p.access.Read(r.key, nil); err != nil {
			return err
		}
	}
	if p.passed[r.lease] {
		return nil
	}
	err := p.WriteLease(r.lease)
	if err == nil && p.passed != nil {
		p.passed[r.lease] = true
	}
	return err
}

func (p Permit) delete(r *deleteRequest) error {
	if r.prevKV {
		if err := p.access.Read(r.key, r.end); err != nil {
			return err
		}
	}
	return p.write(r.key, r.end)
}

func (p Permit) txn(r *txnRequest) error {
	if p.passed == nil {
		p.passed = map[int64]bool{}
	}
	for i := range r.compare {
		if err := p.compare(&r.compare[i]); err != nil {
			return err
		}
	}
	for _, ops := range [...][]operation{r.success, r.failure} {
		for i := range ops {
			if err := p.operation(&ops[i]); err != nil {
				return err
			}
		}
	}
	return nil
}

func (p Permit) operation(o *operation) error {
	switch o.kind {
	case opRange:
		return p.access.Read(o.rng.Key, o.rng.End)
	case opPut:
		return p.put(&o.put)
	case opDelete:
		return p.delete(&o.del)
	case opTxn:
		return p.txn(o.txn)
	}
	return auth.ErrPermissionDenied
}

// authorize refuses a command whose user may not do what it asks for. It was checked
// when it came in, but users and roles may have changed on its way through the log,
// or been turned on: then it names nobody.
func (m *Machine) authorize(c *Encoded) error {
	if !m.auth.Enabled {
		return nil
	}
	switch c.Kind {
	case Put, DeleteRange, Txn, LeaseGrant, LeaseRevoke:
		return m.authorizeKeys(c)
	case Compact, AuthChange, SetQuota, RemoveQuota:
		return m.auth.Admin(c.Decode().User)
	}
	return nil // members' own, or for core/api/v3rpc alone to check: nothing of these depends on keys
}

// get reads a key between two commands.
func (m *Machine) get(key []byte) (mvcc.Record, bool) {
	tx := m.kv.Begin()
	defer tx.Commit() // nothing was written
	return tx.Get(key)
}

func (m *Machine) authorizeKeys(c *Encoded) error {
	by := c.Decode()
	access, err := m.auth.Access(by.User, by.AuthRevision)
	if err != nil || access.All() {
		return err
	}
	p := Permit{access: access, leases: m.leases, state: betweenCommands{m}, user: by.User, level: m.level}
	switch c.Kind {
	case Put:
		var r putRequest
		if err := r.parse(by.Body); err != nil {
			return err
		}
		return p.put(&r)
	case DeleteRange:
		var r deleteRequest
		if err := r.parse(by.Body); err != nil {
			return err
		}
		return p.delete(&r)
	case Txn:
		m.txn.reset()
		if err := m.txn.parse(by.Body, 0); err != nil {
			return err
		}
		return p.txn(&m.txn)
	case LeaseRevoke:
		var id int64
		if err := ints(by.Body, &id); err != nil {
			return err
		}
		return p.WriteLease(id)
	case LeaseGrant: // a lease without keys is nobody's
		return nil
	}
	return auth.ErrPermissionDenied
}
