package consul

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/txnnest"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/consulstate"
	"github.com/musterhq/muster/sdk"
)

// A keyQuery selects keys and the records that belong to them.
type keyQuery struct {
	ranges   []keyRange
	within   *interval.Set // if set, only these parts of the ranges are read
	sessions []string
	// flags and locks select those records of the keys, if the caller may read them. If needLocks
	// is set, a caller who may not read the lock records is refused.
	flags, locks, needLocks bool
	keysOnly, serializable  bool
	// separator, if set, selects one level of the only range; see readLevel.
	separator string
}

// A keyState is a key with its flags and its lock. If the key does not exist, create and mod are 0.
type keyState struct {
	value       []byte
	flags       uint64
	create, mod int64
	leased      bool
	lock        consulstate.Lock // the part of the record that applies to the key
	lockMod     int64
}

func (k keyState) exists() bool { return k.create != 0 }

func (k keyState) pair(key string, offset int64) pair {
	if len(k.value) == 0 {
		k.value = nil
	}
	return pair{
		LockIndex: k.lock.Index, Key: key, Flags: k.flags, Value: k.value, Session: k.lock.Session,
		CreateIndex: k.create + offset, ModifyIndex: k.mod + offset,
	}
}

// A keySnapshot is the result of a keyQuery at one revision.
type keySnapshot struct {
	query    keyQuery // without the records that the caller may not read
	keys     map[string]keyState
	level    []*sdk.GetResult // takes the place of keys if the query has a separator
	sessions map[string]liveSession
	rev      int64
	history  string
	offset   int64 // converts revisions to indexes
}

// sortedKeys returns the keys of s and the further keys, in order and without duplicates.
func (s keySnapshot) sortedKeys(further ...string) []string {
	keys := append(make([]string, 0, len(s.keys)+len(further)), further...)
	keys = slices.AppendSeq(keys, maps.Keys(s.keys))
	slices.Sort(keys)
	return slices.Compact(keys)
}

type liveSession struct {
	consulstate.Session
	mod int64
}

// options returns the options of each read.
func (q keyQuery) options() (opts []sdk.Option) {
	if q.keysOnly {
		opts = append(opts, sdk.WithKeysOnly())
	}
	if q.serializable {
		opts = append(opts, sdk.WithSerializable())
	}
	return slices.Clip(opts)
}

// ops returns the reads of q. Each key is read before its records.
func (q keyQuery) ops() (ops []sdk.Op) {
	opts := q.options()
	for _, s := range q.spans() {
		ops = append(ops, s.op(sdk.OpGet, "", opts...))
		if q.flags {
			ops = append(ops, s.op(sdk.OpGet, flagsPrefix, opts...))
		}
		if q.locks {
			ops = append(ops, s.op(sdk.OpGet, keyspace.ConsulLocks, opts...))
		}
	}
	for _, id := range q.sessions {
		ops = append(ops, sdk.OpGet(keyspace.ConsulSessions+id, opts...))
	}
	return ops
}

// decode builds a snapshot from the reads in results.
func (q keyQuery) decode(results []sdk.OpResult) (keySnapshot, error) {
	s := keySnapshot{query: q, keys: map[string]keyState{}, sessions: map[string]liveSession{}}
	if q.separator != "" {
		s.level = readsIn(results)
		return s, nil
	}
	return s, s.addAll(results)
}

func (s *keySnapshot) addAll(results []sdk.OpResult) error {
	for _, read := range readsIn(results) {
		for _, kv := range read.KVs {
			if err := s.add(kv); err != nil {
				return fmt.Errorf("cannot read %q: %w", kv.Key, err)
			}
		}
	}
	return nil
}

func (s *keySnapshot) add(kv sdk.KV) error {
	if key, ok := strings.CutPrefix(kv.Key, flagsPrefix); ok {
		if k := s.keys[key]; k.mod == kv.ModRevision {
			k.flags, _ = strconv.ParseUint(string(kv.Value), 10, 64)
			s.keys[key] = k
		}
		return nil
	}
	if key, ok := strings.CutPrefix(kv.Key, keyspace.ConsulLocks); ok {
		lock, err := consulstate.DecodeLock(kv.Value, kv.ModRevision)
		k := s.keys[key]
		if err != nil {
			if s.query.needLocks || slices.Contains(s.query.ranges, keyRange{key: key}) {
				return fmt.Errorf("%w; if no later release is in use, delete the record with `muster ctl del`", err)
			}
			lock = consulstate.Lock{Session: consulstate.UnknownHolder, Create: k.create}
		}
		k.lock, k.lockMod = lock.For(k.create), kv.ModRevision
		s.keys[key] = k
		return nil
	}
	if id, ok := strings.CutPrefix(kv.Key, keyspace.ConsulSessions); ok {
		session, err := consulstate.DecodeSession(kv.Value)
		if !session.Ending {
			s.sessions[id] = liveSession{session, kv.ModRevision}
		}
		return err
	}
	s.keys[kv.Key] = keyState{
		value: kv.Value, create: kv.CreateRevision, mod: kv.ModRevision, leased: kv.Lease != 0,
		lock: consulstate.Lock{Create: kv.CreateRevision},
	}
	return nil
}

// readKeys reads a snapshot. Call it inside relaylimit.ReadForClient.
func (a *API) readKeys(ctx context.Context, q keyQuery) (keySnapshot, error) {
	history := a.cfg.Client.History()
	res, allowed, err := a.readAllowed(ctx, q)
	// the cluster was restored or replaced during the read
	if now := a.cfg.Client.History(); now != history {
		history = now
		res, allowed, err = a.readAllowed(ctx, q)
	}
	if err != nil {
		return keySnapshot{}, err
	}
	s, err := allowed.decode(res.Results)
	s.rev, s.history, s.offset = res.Header.Revision, history, a.keyNumbers.observe(history, res.Header.Revision)
	return s, err
}

// readAllowed runs q without the records that the caller may not read, and returns the query that
// it ran.
func (a *API) readAllowed(ctx context.Context, q keyQuery) (res sdk.TxnResult, ran keyQuery, err error) {
	if q.separator != "" {
		res, err = a.readLevel(ctx, q)
		return res, q, err
	}
	denied := func(flags, locks bool) bool {
		ran = q
		ran.flags, ran.locks = flags, locks
		res, err = a.cfg.Client.Txn(ctx, sdk.Txn{Then: nestOps(ran.ops())})
		return errors.Is(err, sdk.ErrPermissionDenied)
	}
	if !denied(q.flags, q.locks) || q.flags && !denied(false, q.locks) || !q.locks || q.needLocks {
		return res, ran, err
	}
	if denied(false, false) || err != nil {
		return res, ran, err
	}
	// Permission to read a key includes its lock record, unless the server is etcd. Ask for the
	// records again, so that a held key does not look free to a caller who was granted access a
	// moment ago.
	_ = denied(false, true) && denied(q.flags, false) && denied(false, false)
	return res, ran, err
}

// txnWidth is the width of a transaction's levels. Three levels hold the largest of Consul's
// transactions.
const txnWidth = txnnest.Width

// nestOps groups ops into nested transactions until at most txnWidth remain.
func nestOps(ops []sdk.Op) []sdk.Op {
	return txnnest.Nest(ops, func(group []sdk.Op) sdk.Op { return sdk.OpTxn(sdk.Txn{Then: group}) })
}
