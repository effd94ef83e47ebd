package consul

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/consulstate"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/protocol/relaylimit"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// freeingTimeout limits how long the destruction of a session waits for its keys to be freed.
const freeingTimeout = 5 * time.Second

// sessionEntry is a session as Consul shows it.
type sessionEntry struct {
	ID, Name, Node           string
	LockDelay                time.Duration
	Behavior, TTL            string
	NodeChecks               []string
	ServiceChecks            []sessionCheck
	Checks                   []string `json:",omitempty"`
	CreateIndex, ModifyIndex int64
}

type sessionCheck struct{ ID, Namespace string }

// A sessionListing holds the sessions that existed at one revision.
type sessionListing struct {
	entries     []sessionEntry
	records     []sdk.KV // also those of the sessions that are ending
	rev, offset int64    // rev+offset is a Consul index; see the type numbering
	age         time.Duration
}

// checkSessionScope refuses a request for the sessions of another data centre or namespace.
func (a *API) checkSessionScope(r *request) error {
	if r.namespace() != registry.DefaultNamespace {
		return badRequest("namespaces are not supported for sessions")
	}
	return a.requireLocal(r, "sessions")
}

// sessionKey returns the key of the session that the request's path names.
func (a *API) sessionKey(r *request) (string, error) {
	const uuidLength = 36
	if len(r.name) != uuidLength {
		return "", statusError(http.StatusInternalServerError, "failed session lookup: index error: UUID must be %d characters", uuidLength)
	}
	return keyspace.ConsulSessions + strings.ToLower(r.name), a.checkSessionScope(r)
}

// sessionUser returns the caller's user name, which is empty if authentication is disabled. It also
// reports whether the caller may read all sessions.
func (a *API) sessionUser(ctx context.Context) (user string, readsAll bool, err error) {
	// The permission check also verifies the caller's credentials, which fairshare.User requires.
	if err = a.cfg.MayRead(ctx, keyspace.ConsulSessions); err != nil && !errors.Is(err, sdk.ErrPermissionDenied) {
		return "", false, err
	}
	return fairshare.User(ctx), err == nil, nil
}

var errSessionDenied = statusError(http.StatusForbidden,
	"Permission denied: a user who may write a key may use the sessions that it creates; other sessions need a permission for %s", keyspace.ConsulSessions)

// explainSessionDenial replaces a refusal of access to a session with one that gives the rule.
func explainSessionDenial(err error) error {
	if errors.Is(err, sdk.ErrPermissionDenied) {
		return errSessionDenied
	}
	return err
}

// readSessions reads the session with the given key or, if prefix is set, those under it.
func (a *API) readSessions(ctx context.Context, key string, prefix, stale bool) (l sessionListing, err error) {
	var opts []sdk.Option
	if prefix {
		opts = append(opts, sdk.WithPrefix())
	}
	if outage := a.cfg.Catalog.Staleness(); stale && outage > 0 && outage <= a.cfg.MaxStale {
		opts, l.age = append(opts, sdk.WithSerializable()), outage
	}
	var res sdk.GetResult
	err = relaylimit.ReadForClient(ctx, func(ctx context.Context) error {
		res, err = a.cfg.Client.Get(ctx, key, opts...)
		return err
	})
	if err != nil {
		return l, explainSessionDenial(err)
	}
	l.records, l.rev, l.entries = res.KVs, res.Header.Revision, []sessionEntry{}
	l.offset = a.keyNumbers.observe(a.cfg.Client.History(), l.rev)
	for _, kv := range res.KVs {
		switch s, err := consulstate.DecodeSession(kv.Value); {
		case errors.Is(err, consulstate.ErrNewerFormat) && !prefix:
			return l, err
		case err == nil && !s.Ending:
			l.entries = append(l.entries, describeSession(kv, &s, l.offset))
		}
	}
	return l, nil
}

func describeSession(kv sdk.KV, s *consulstate.Session, offset int64) sessionEntry {
	e := sessionEntry{
		ID: strings.TrimPrefix(kv.Key, keyspace.ConsulSessions), Name: s.Name, Node: s.Node, LockDelay: s.LockDelay, Behavior: "release", TTL: s.TTL,
		NodeChecks: s.NodeChecks, Checks: s.Checks, CreateIndex: kv.CreateRevision + offset, ModifyIndex: kv.ModRevision + offset,
	}
	if s.Delete {
		e.Behavior = "delete"
	}
	if s.ServiceChecks != nil {
		e.ServiceChecks = []sessionCheck{}
	}
	for _, c := range s.ServiceChecks {
		e.ServiceChecks = append(e.ServiceChecks, sessionCheck(c))
	}
	return e
}

// awaitSessionChange is awaitChange for sessions. A move to another cluster also counts as a change.
func (a *API) awaitSessionChange(ctx context.Context, key string, rev int64, opts ...sdk.Option) (bool, error) {
	changed, err := a.awaitChange(ctx, key, rev, opts...)
	switch {
	case errors.Is(err, sdk.ErrOtherCluster):
		return true, nil
	case err != nil:
		return false, explainSessionDenial(err)
	}
	return changed, nil
}

// querySessions serves a blocking query for the sessions that readSessions returns. If node is not
// empty, it lists only those of that node.
func (a *API) querySessions(r *request, key string, prefix bool, node string) error {
	b, err := r.blocking()
	if err != nil {
		return err
	}
	ctx, index := r.Context(), int64(0)
	read := func() (sessionListing, error) {
		l, err := a.readSessions(ctx, key, prefix, b.stale)
		index = l.rev + l.offset
		if !prefix && len(l.entries) == 1 {
			index = l.entries[0].ModifyIndex
		}
		return l, err
	}
	l, err := read()
	if err != nil {
		return err
	}
	isNewer := func(e sessionEntry) bool { return e.ModifyIndex > b.index }
	if b.index > l.offset && b.index <= l.rev+l.offset && !slices.ContainsFunc(l.entries, isNewer) {
		// A listing does not show deletions, so watch from the client's index.
		from, opts := b.index-l.offset, []sdk.Option(nil)
		if prefix {
			opts = append(opts, sdk.WithPrefix())
		} else if len(l.entries) == 1 {
			from = l.rev // the client's index may have been compacted
		}
		budget.Yield(ctx)
		waiting, cancel := context.WithDeadline(ctx, b.until)
		defer cancel()
		changed, err := a.awaitSessionChange(waiting, key, from, opts...)
		if err != nil {
			return err
		}
		offset := l.offset
		if l, err = read(); err != nil {
			return err
		}
		// During an outage or a short wait, the watch may have missed a change.
		changed = changed || l.offset != offset || slices.ContainsFunc(l.records, func(kv sdk.KV) bool { return kv.ModRevision > from })
		if !changed && a.hadKeys(ctx, keyRange{key, prefix}.spans(), from, len(l.records)) {
			index = b.index
		}
	}
	r.setIndexHeaders(index, l.age)
	return r.reply(slices.DeleteFunc(l.entries, func(e sessionEntry) bool { return node != "" && !strings.EqualFold(e.Node, node) }))
}

func (a *API) sessionInfo(r *request) error {
	key, err := a.sessionKey(r)
	if err != nil {
		return err
	}
	return a.querySessions(r, key, false, "")
}

// listSessions serves session/list and session/node. It lists the sessions that the caller may read.
func (a *API) listSessions(r *request) error {
	if err := a.checkSessionScope(r); err != nil {
		return err
	}
	user, readsAll, err := a.sessionUser(r.Context())
	if err != nil {
		return err
	}
	if readsAll {
		return a.querySessions(r, keyspace.ConsulSessions, true, r.name)
	}
	return a.querySessions(r, keyspace.SessionsOf(user), true, r.name)
}

func (a *API) renewSession(r *request) error {
	key, err := a.sessionKey(r)
	if err != nil {
		return err
	}
	l, err := a.readSessions(r.Context(), key, false, false)
	if err != nil {
		return err
	}
	if len(l.entries) == 1 && l.records[0].Lease != 0 {
		_, err = a.cfg.Client.KeepAliveOnce(r.Context(), l.records[0].Lease)
	}
	switch {
	case len(l.entries) == 0, errors.Is(err, sdk.ErrLeaseNotFound):
		return statusError(http.StatusNotFound, "Session id '%s' not found", r.name)
	case err != nil:
		return explainSessionDenial(err)
	}
	return r.reply(l.entries)
}

// destroySession ends a session, and waits briefly until the leader has freed its keys.
func (a *API) destroySession(r *request) error {
	key, err := a.sessionKey(r)
	if err != nil {
		return err
	}
	ctx := r.Context()
	l, err := a.readSessions(ctx, key, false, false)
	if err != nil {
		return err
	}
	if len(l.records) == 0 {
		return r.reply(true)
	}
	record := l.records[0]
	if len(l.entries) == 1 {
		if err := a.markEnding(ctx, record); err != nil {
			return explainSessionDenial(err)
		}
	}
	// The session has ended, so the following failures are no failure of the request.
	ctx, cancel := context.WithTimeout(ctx, freeingTimeout)
	defer cancel()
	if gone, _ := a.awaitSessionChange(ctx, key, l.rev, sdk.WithFilterPut()); gone && record.Lease != 0 {
		_ = a.cfg.Client.Revoke(ctx, record.Lease)
	}
	return r.reply(true)
}

// markEnding ends the session with the given record. In a full store it deletes the record instead.
func (a *API) markEnding(ctx context.Context, record sdk.KV) error {
	s, err := consulstate.DecodeSession(record.Value)
	if err != nil {
		return err
	}
	s.Ending = true
	_, err = a.cfg.Client.Txn(ctx, sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpCreate(record.Key, "=", record.CreateRevision)},
		Then: []sdk.Op{sdk.OpPut(record.Key, consulstate.Encode(s), sdk.WithIgnoreLease())},
	})
	if errors.Is(err, sdk.ErrNoSpace) {
		_, err = a.cfg.Client.Delete(ctx, record.Key)
	}
	return err
}
