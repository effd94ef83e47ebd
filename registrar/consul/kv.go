package consul

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/client/httpstatus"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// flagsPrefix is prepended to a key to form the key that stores its Consul flags. The flags are
// stored separately so that etcd clients see unmodified values. Flags are valid only if they were
// written at the same revision as the value. A write without flags therefore need not delete the
// old flags, and needs no permission for this prefix.
const flagsPrefix = keyspace.ConsulFlags

// A keyRange is one key or, if prefix is set, all keys that begin with it. Consul's keys never
// begin with a slash, while the keys of the registry and of Kubernetes always do. Listing or
// deleting all Consul keys therefore does not touch those of the registry or Kubernetes.
type keyRange struct {
	key    string
	prefix bool
}

func (a *API) keyRange(r *request, prefix bool) (keyRange, error) {
	k := keyRange{strings.TrimLeft(r.name, "/"), prefix}
	if k.key == "" && !prefix {
		return k, badRequest("Missing key name")
	}
	return k, a.checkKeyScope(r)
}

// checkKeyScope rejects a request for the keys of another namespace or data centre.
func (a *API) checkKeyScope(r *request) error {
	if r.namespace() != registry.DefaultNamespace {
		return errKeyNamespace
	}
	return a.requireLocal(r, "keys")
}

var errKeyNamespace = badRequest("namespaces are not supported for keys: use a key prefix instead")

// contains reports whether every key of other is in k.
func (k keyRange) contains(other keyRange) bool {
	return k == other || k.prefix && strings.HasPrefix(other.key, k.key)
}

// A keySpan is the keys from key up to, but not including, end. As in etcd's API, an empty end
// selects only key, and noEnd selects all later keys.
type keySpan struct{ key, end string }

const noEnd = "\x00"

func (k keyRange) spans() []keySpan {
	switch {
	case !k.prefix:
		return []keySpan{{key: k.key}}
	case k.key == "":
		// In byte order, '0' comes directly after '/'.
		return []keySpan{{"\x00", "/"}, {"0", noEnd}}
	}
	return []keySpan{{k.key, sdk.PrefixEnd(k.key)}}
}

// op returns a get or delete operation for the keys of s with prefix in front. The prefix is empty
// for the keys themselves, and selects their flags or lock records otherwise.
func (s keySpan) op(op func(string, ...sdk.Option) sdk.Op, prefix string, opts ...sdk.Option) sdk.Op {
	switch s.end {
	case "":
		return op(prefix+s.key, opts...)
	case noEnd:
		return op(prefix+s.key, append(opts, sdk.WithRange(sdk.PrefixEnd(prefix)))...)
	}
	return op(prefix+s.key, append(opts, sdk.WithRange(prefix+s.end))...)
}

// options returns the options that select s in a read or a watch of s.key.
func (s keySpan) options() []sdk.Option {
	if s.end == "" {
		return nil
	}
	return []sdk.Option{sdk.WithRange(s.end)}
}

func (r *request) number(name string) (uint64, error) {
	n, err := strconv.ParseUint(r.query.Get(name), 10, 64)
	if err != nil && r.query.Has(name) {
		return 0, badRequest("%s: %q is not an unsigned 64-bit number", name, r.query.Get(name))
	}
	return n, nil
}

// The method conditions translates the "cas" (check-and-set) query parameter to transaction
// conditions. An index of 0 requires that the key does not exist.
func (a *API) conditions(r *request, key string) ([]sdk.Cmp, error) {
	if !r.query.Has("cas") {
		return nil, nil
	}
	number, err := r.number("cas")
	if err != nil || number == 0 {
		return []sdk.Cmp{sdk.CmpMod(key, "=", 0)}, err
	}
	history := a.cfg.Client.History()
	offset, valid := a.keyNumbers.current(history)
	if !valid {
		rev, err := a.cfg.Revision(r.Context())
		if err != nil {
			return nil, err
		}
		offset = a.keyNumbers.observe(history, rev)
	}
	rev := int64(min(number, math.MaxInt64)) - offset
	if rev <= 0 {
		// The index dates from before a restore, so use a revision that no key can match.
		rev = math.MaxInt64
	}
	return []sdk.Cmp{sdk.CmpMod(key, "=", rev)}, nil
}

// rejectConflicts fails if the request has more than one of the parameters.
func (r *request) rejectConflicts(names ...string) error {
	var given []string
	for _, name := range names {
		if r.query.Has(name) {
			given = append(given, name)
		}
	}
	if len(given) > 1 {
		return badRequest("Conflicting flags: the parameters %s are mutually exclusive", strings.Join(given, " and "))
	}
	return nil
}

// keyBody is like body, but uses Consul's words for a body that exceeds the limit. Terraform and
// OpenTofu look for "too large", and then split their state into several keys.
func (r *request) keyBody() ([]byte, error) {
	data, err := r.body()
	if err != nil {
		if code, _ := describe(err); code == http.StatusRequestEntityTooLarge {
			return nil, statusError(code, "Request body too large, max size: %d bytes", maxBody)
		}
	}
	return data, err
}

func (a *API) putKey(r *request) error {
	k, badKey := a.keyRange(r, false)
	index, badCAS := r.number("cas")
	flags, badFlags := r.number("flags")
	value, badBody := r.keyBody()
	if err := errors.Join(badKey, r.rejectConflicts("cas", "acquire", "release"), badCAS, badFlags, badBody); err != nil {
		return err
	}
	if r.query.Has("cas") || r.query.Has("acquire") {
		if err := a.rejectMisspelled(r, k); err != nil {
			return err
		}
	}
	op := keyOp{Verb: verbSet, Key: k.key, Value: value, Flags: flags, Index: index}
	switch {
	case r.query.Has("cas"):
		op.Verb = verbCAS
	case r.query.Has("acquire"):
		op.Verb, op.Session = verbLock, r.query.Get("acquire")
	case r.query.Has("release"):
		op.Verb, op.Session = verbUnlock, r.query.Get("release")
	}
	ops := []keyOp{op}
	q := queryFor(ops)
	q.locks = q.needLocks // the response does not show the holder
	out, err := a.transact(r.Context(), ops, q, false)
	if op.Verb == verbSet && errors.Is(err, sdk.ErrPermissionDenied) {
		// A user who may write the key but not read it cannot learn that the value is unchanged.
		_, err = a.cfg.Client.Txn(r.Context(), sdk.Txn{Then: putOps(op.Key, value, flags)})
	}
	switch {
	case err != nil:
		return explainDenial(err, ops)
	case len(out.failures) > 0 && out.failures[0].badSession:
		return statusError(http.StatusInternalServerError, "%s", out.failures[0].What)
	}
	return r.reply(len(out.failures) == 0)
}

// putOps returns the operations that store a value and its flags.
func putOps(key string, value []byte, flags uint64) []sdk.Op {
	ops := []sdk.Op{sdk.OpPut(key, value)}
	if flags != 0 {
		ops = append(ops, sdk.OpPut(flagsPrefix+key, strconv.AppendUint(nil, flags, 10)))
	}
	return ops
}

// explainDenial replaces a denial of ops with an error that names the permissions they need.
func explainDenial(err error, ops []keyOp) error {
	if !errors.Is(err, sdk.ErrPermissionDenied) || httpstatus.ReasonedDenial(err) != "" {
		return err
	}
	var needs []string
	if i := slices.IndexFunc(ops, func(op keyOp) bool { return op.Flags != 0 && op.writes() }); i >= 0 {
		needs = append(needs, fmt.Sprintf("a write with flags needs permission for %q and %q", ops[i].Key, flagsPrefix+ops[i].Key))
	}
	if i := slices.IndexFunc(ops, keyOp.usesLock); i >= 0 {
		needs = append(needs, fmt.Sprintf("a lock needs permission to read and write %q, and a session of the same user", ops[i].Key))
	}
	if len(needs) == 0 {
		needs = append(needs, "the user's roles do not grant access to these keys; cas and transactions also need permission to read them")
	}
	return statusError(http.StatusForbidden, "Permission denied: %s", strings.Join(needs, "; "))
}

// deleteKeys does not use transact, because a deletion depends on nothing that it would have to
// read first.
func (a *API) deleteKeys(r *request) error {
	recurse, badRecurse := r.flag("recurse")
	k, badKey := a.keyRange(r, recurse)
	conditions, badCAS := a.conditions(r, k.key)
	if err := errors.Join(badRecurse, badKey, badCAS); err != nil {
		return err
	}
	if recurse && conditions != nil {
		return r.rejectConflicts("recurse", "cas")
	}
	if err := a.rejectMisspelled(r, k); err != nil {
		return err
	}
	res, err := a.writeWithCleanup(r.Context(), func(cleanup bool) sdk.Txn {
		return sdk.Txn{If: conditions, Then: deleteOps(k.spans(), cleanup)}
	})
	if err != nil {
		return err
	}
	if !res.Succeeded { // Consul returns true if the key is already gone
		l, err := a.list(r.Context(), k, detail{keysOnly: true}, false)
		res.Succeeded = err == nil && len(l.pairs) == 0
	}
	return r.reply(res.Succeeded)
}

// rejectMisspelled rejects a change that is meant for the keys that a read of k returns, but would
// not touch them; see intendedKey.
func (a *API) rejectMisspelled(r *request, k keyRange) error {
	if clean := a.intendedKey(r.Context(), k, false); clean != k {
		return badRequest("%.200q does not exist, but %.200q does: remove the repeated slashes or dot segments", k.key, clean.key)
	}
	return nil
}

// deleteOps returns the operations that delete spans and, if cleanup is set, their flags.
func deleteOps(spans []keySpan, cleanup bool) (ops []sdk.Op) {
	for _, s := range spans {
		ops = append(ops, s.op(sdk.OpDelete, ""))
		if cleanup {
			ops = append(ops, s.op(sdk.OpDelete, flagsPrefix))
		}
	}
	return ops
}

// writeWithCleanup runs a transaction that also deletes the flags of the keys that it deletes. If
// permission is denied, it leaves the flags, which no longer count.
func (a *API) writeWithCleanup(ctx context.Context, build func(cleanup bool) sdk.Txn) (sdk.TxnResult, error) {
	res, err := a.cfg.Client.Txn(ctx, build(true))
	if errors.Is(err, sdk.ErrPermissionDenied) {
		return a.cfg.Client.Txn(ctx, build(false))
	}
	return res, err
}
