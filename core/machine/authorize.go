package machine

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
)

// A Permit holds one user's permissions, based on the users, roles and leases at one point in time.
// All requests are authorized through a Permit. A command is checked when it is applied, and a read
// is checked against the view that serves it.
type Permit struct {
	access *auth.Access
	users  *auth.State
	leases leaseTable
	state  keyReader
	user   string
	level  Level
	// Leases already checked for this txn; a check is costly if a lease has many keys.
	checkedLeases map[int64]bool
}

// leaseTable reads leases from one state of the store.
type leaseTable interface {
	Any(first, last, except int64) bool
	leaseReader
	Keys(id int64) [][]byte
}

// keyReader reads keys from one state of the store. It is an interface because a Permit can hold an
// interface without an allocation, whereas method values would need one.
type keyReader interface {
	Get(key []byte) (mvcc.Record, bool)
	RangeEach(mvcc.RangeOptions, func(mvcc.Record) bool) error
}

// machineReader is the keyReader of a machine that has no open transaction.
type machineReader struct{ m *Machine }

func (b machineReader) Get(key []byte) (mvcc.Record, bool) { return b.m.get(key) }

func (b machineReader) RangeEach(o mvcc.RangeOptions, yield func(mvcc.Record) bool) error {
	tx := b.m.kv.Begin()
	defer tx.Commit() // only ends the transaction, which wrote nothing
	return tx.RangeEach(o, yield)
}

// Permit returns the permissions of a user who was authenticated at the given auth revision.
func (v *View) Permit(user string, revision uint64) (Permit, error) {
	a, err := accessAt(v.Level, v.Auth, user, revision)
	return Permit{access: a, users: v.Auth, leases: v.Leases, state: v.KV, user: user, level: v.Level}, err
}

// From impliedSince, users have the permissions of [auth.Access.WithImplied], and from flagsSince
// also those for flags.
const impliedSince, flagsSince Level = 3, 4

// accessAt returns a user's permissions in a cluster at the given level.
func accessAt(level Level, users *auth.State, user string, revision uint64) (*auth.Access, error) {
	a, err := users.Access(user, revision)
	if err == nil && level >= impliedSince {
		a = a.WithImplied(level >= flagsSince)
	}
	return a, err
}

// PermitReads returns a Permit that only allows reading keys with the given prefix. It is for
// in-process callers.
func (v *View) PermitReads(prefix string) Permit {
	return Permit{access: auth.Reads(prefix), users: v.Auth, leases: v.Leases, state: v.KV}
}

// Access returns the permissions that do not depend on keys or leases. Equal pointers mean equal
// permissions.
func (p Permit) Access() *auth.Access { return p.access }

// Read returns an error unless the user may read the whole range. Ranges and watches use it.
func (p Permit) Read(key, end []byte) error { return p.access.Read(key, end) }

// ReadRange is like Read, but takes an interval.Range.
func (p Permit) ReadRange(r interval.Range) error { return p.access.ReadRange(r) }

// Readable returns the parts of r that the user may read, in key order.
func (p Permit) Readable(r interval.Range) []interval.Range { return p.access.Readable(r) }

// Txn returns an error unless the user may execute every branch of r. All branches are checked,
// because the branch taken would itself reveal information about keys.
func (p Permit) Txn(r *pb.TxnRequest) error {
	if p.access.All() {
		return nil
	}
	return p.checkTxn(txnOf(r))
}

// ReadLease returns an error unless the user may read all keys attached to the lease.
func (p Permit) ReadLease(id int64) error {
	if p.access.All() || id == 0 {
		return nil
	}
	return p.checkAttached(p.leases.Keys(id), p.access.Read)
}

// WriteLease returns an error unless the user may write all keys attached to the lease. Renewing a
// lease, revoking it or attaching a key to it requires this permission, because those operations
// affect how long the attached keys live. An enrolled agent's lease is protected even while it has
// no keys, because it shows that the host is up.
func (p Permit) WriteLease(id int64) error {
	if p.access.All() || id == 0 {
		return nil
	}
	if h := p.access.Host(); h != nil {
		return p.checkHostLease(h, id)
	}
	keys := p.leases.Keys(id)
	if len(keys) == 0 && p.users.IsHostLease(id) {
		if _, exists := p.leases.Lookup(id); exists {
			return auth.ErrPermissionDenied
		}
	}
	return p.checkAttached(keys, p.checkWrite)
}

func (p Permit) checkAttached(keys [][]byte, allowed func(key, end []byte) error) error {
	for _, key := range keys {
		if err := allowed(key, p.expiryEnd(key)); err != nil {
			return err
		}
	}
	return nil
}

// expiryEnd returns the end of the range that is deleted when key expires. It is nil unless the key
// is a v2 directory.
func (p Permit) expiryEnd(key []byte) []byte {
	if !hasDirName(key) {
		return nil // saves a lookup for each key of a lease
	}
	if r, ok := p.state.Get(key); ok {
		return dirEnd(key, Origin(r.Origin()))
	}
	return nil
}

func (p Permit) checkPut(r *putRequest) error {
	if err := p.checkTarget(r.key, dirEnd(r.key, r.origin), false); err != nil {
		return err
	}
	if err := p.checkMarkPut(r); err != nil {
		return err
	}
	if r.prevKV {
		if err := p.access.Read(r.key, nil); err != nil {
			return err
		}
	}
	if p.checkedLeases[r.lease] || p.isOwnLease(r.lease) {
		return nil
	}
	err := p.WriteLease(r.lease)
	if err == nil && p.checkedLeases != nil {
		p.checkedLeases[r.lease] = true
	}
	return err
}

func (p Permit) checkDelete(r *deleteRequest) error {
	if r.prevKV {
		if err := p.access.Read(r.key, r.end); err != nil {
			return err
		}
	}
	return p.checkTarget(r.key, r.end, true)
}

func (p Permit) checkTxn(r *txnRequest) error {
	if p.checkedLeases == nil {
		p.checkedLeases = map[int64]bool{}
	}
	for i := range r.compare {
		if err := p.checkCompare(&r.compare[i]); err != nil {
			return p.explainCompare(r.compare[i].key, err)
		}
	}
	for _, ops := range [...][]operation{r.success, r.failure} {
		for i := range ops {
			if err := p.checkOp(&ops[i]); err != nil {
				return err
			}
		}
	}
	return nil
}

func (p Permit) checkOp(o *operation) error {
	switch o.kind {
	case opRange:
		return p.access.Read(o.rng.Key, o.rng.End)
	case opPut:
		return p.checkPut(&o.put)
	case opDelete:
		return p.checkDelete(&o.del)
	case opTxn:
		return p.checkTxn(o.txn)
	}
	return auth.ErrPermissionDenied
}

// authorize returns an error unless the command's user may execute it. The request was checked on
// arrival, but users and roles may have changed since then. Authentication may even have been
// enabled in the meantime, in which case the command has no user.
func (m *Machine) authorize(c *Encoded) error {
	if !m.auth.Enabled {
		return nil
	}
	switch c.Kind {
	case Put, DeleteRange, Txn, LeaseGrant, LeaseRevoke:
		return m.authorizeKeys(c)
	case Compact, AuthChange, SetQuota, RemoveQuota:
		return m.auth.CheckAdmin(c.Decode().User)
	}
	// Append is authorized once its keys are known. The other commands access no keys. They are
	// internal, or authorized by core/api/v3rpc.
	return nil
}

// get reads a key while no transaction is open.
func (m *Machine) get(key []byte) (mvcc.Record, bool) {
	tx := m.kv.Begin()
	defer tx.Commit() // only ends the transaction, which wrote nothing
	return tx.Get(key)
}

// permit returns the current permissions of a command's user.
func (m *Machine) permit(c *Encoded) (Permit, error) {
	cmd := c.Decode()
	a, err := accessAt(m.level, m.auth, cmd.User, cmd.AuthRevision)
	p := Permit{access: a, users: m.auth, leases: m.leases, state: machineReader{m}, user: cmd.User, level: m.level}
	return p, err
}

func (m *Machine) authorizeKeys(c *Encoded) error {
	p, err := m.permit(c)
	if err != nil || p.access.All() {
		return err
	}
	body := c.body()
	if h := p.access.Host(); h != nil && c.Kind != LeaseGrant && c.Kind != LeaseRevoke {
		return m.authorizeHost(p, h, c.Kind, body)
	}
	switch c.Kind {
	case Put:
		var r putRequest
		if err := r.parse(body); err != nil {
			return err
		}
		return p.checkPut(&r)
	case DeleteRange:
		var r deleteRequest
		if err := r.parse(body); err != nil {
			return err
		}
		return p.checkDelete(&r)
	case Txn:
		m.txn.reset()
		if err := m.txn.parse(body, 0); err != nil {
			return err
		}
		return p.checkTxn(&m.txn)
	case LeaseRevoke:
		var id int64
		if err := parseInts(body, &id); err != nil {
			return err
		}
		return p.WriteLease(id)
	case LeaseGrant:
		var ttl, id int64
		if err := parseInts(body, &ttl, &id); err != nil {
			return err
		}
		return p.checkGrant(id)
	}
	return auth.ErrPermissionDenied
}
