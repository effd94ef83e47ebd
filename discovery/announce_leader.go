package discovery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// leadership is the part of *election.Leadership that AnnounceLeader uses.
type leadership interface {
	Context() context.Context
	Key() string
	Token() sdk.Token
	Guard() []sdk.Cmp
	Verify(context.Context) error
}

// A term ties an Announcement to a leadership. Three rules keep two leaders from being listed at
// once. The record is attached to the leader's lease, so both expire together. Every write is
// conditional on the leadership. And a leader first removes the records of earlier terms, which
// remain if a leader's key was deleted before its lease.
type term struct {
	leader  leadership
	session *sdk.Session
	// source is the record's Source, "election:NAME/REVISION". election is the part up to the slash.
	source, election string

	withdrawn chan struct{} // closed when the record is gone or err is set
	err       error
}

// AnnounceLeader is like [Announce], but the instance ends with the leadership l, which must be an
// *election.Leadership. A service never lists the instances of two leaders of one election, even if
// the earlier leader is suspended or its key was deleted. DNS clients may still have the earlier
// answer in their caches.
//
// The instance uses the client and the lease of the leader's session, and its Source names the
// election. Closing the announcement removes only the instance: the session and the leadership
// continue. Once the leadership has ended, AnnounceLeader, Report and Drain return the error of
// l.Verify.
//
// In election.Run, the leader yields to a waiting candidate when the instance or its node is drained.
// See also [Candidate].
func AnnounceLeader(ctx context.Context, l leadership, in Instance) (*Announcement, error) {
	s := hold.Session(l.Context()) //nolint:contextcheck // only that context has the session
	if s == nil {
		return nil, fmt.Errorf("announce %s: %w: the leadership has no session; pass one from package election",
			in.Svc, sdk.ErrInvalid)
	}

	name := strings.TrimRight(l.Key()[:strings.LastIndexByte(l.Key(), '/')+1], "/")
	t := &term{leader: l, session: s, withdrawn: make(chan struct{})}
	t.election = "election:" + registry.HashedLabel(strings.ToLower(name), name, registry.MaxLabel) + "/"
	t.source = t.election + strconv.FormatInt(l.Token().Revision, 10)
	in.Source = t.source
	a := &Announcement{client: s.Client(), store: guardedStore{persistentStore{s.Client()}, l}, term: t}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(l.Context(), cancel)() //nolint:contextcheck // either context ends the call
	err := a.start(ctx, in.record())
	if err != nil && l.Context().Err() != nil {
		err = fmt.Errorf("announce %s: %w", in.Svc, l.Verify(ctx))
	}
	if err != nil {
		return nil, err
	}
	a.mu.Lock()
	node := a.mu.reg.Instance.Node
	a.mu.Unlock()
	hold.FollowDrains(l.Context(), drainsOf(a.client, a.ref, node)) //nolint:contextcheck // as above
	return a, nil
}

// A guardedStore executes transactions only while a leadership lasts.
type guardedStore struct {
	registry.Store
	leader leadership
}

func (g guardedStore) Txn(ctx context.Context, t sdk.Txn) (sdk.TxnResult, error) {
	t.If = slices.Concat(t.If, g.leader.Guard())
	r, err := g.Store.Txn(ctx, t)
	if err == nil && !r.Succeeded {
		err = g.leader.Verify(ctx) // nil if one of the caller's conditions has failed
	}
	return r, err
}

// prepareLeaderWrite returns the record that the next write replaces. A write that expects this record
// cannot create it again if it is delayed until after Close, which does not revoke the lease. The
// caller must hold writeLock.
func (a *Announcement) prepareLeaderWrite(ctx context.Context) (*registry.Record, error) {
	if !a.registered {
		if err := a.removePredecessors(ctx); err != nil {
			return nil, err
		}
	}
	rec, _, err := a.registry.Get(ctx, a.ref)
	return &rec, err
}

// removePredecessors deletes the service's instances that earlier leaders have registered.
func (a *Announcement) removePredecessors(ctx context.Context) error {
	records, err := a.registry.ListBare(ctx, a.ref.NS, a.ref.Svc)
	if err != nil {
		return err
	}

	for _, rec := range records {
		if source := rec.Instance.Source; source == a.term.source || !strings.HasPrefix(source, a.term.election) {
			continue
		}
		err := deleteUnchanged(ctx, a.store, rec)
		if errors.Is(err, sdk.ErrPermissionDenied) {
			// A host may delete only its own instances, so wait for this one to go.
			return fmt.Errorf("%w: the previous leader's instance %s is still registered",
				registry.ErrContention, rec.Ref)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// deleteUnchanged deletes a record and its health. It returns ErrContention if the record has been
// rewritten.
func deleteUnchanged(ctx context.Context, store registry.Store, rec registry.Record) error {
	key := rec.Ref.InstanceKey()
	r, err := store.Txn(ctx, sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpMod(key, "=", rec.Rev)},
		Then: []sdk.Op{sdk.OpDelete(key), sdk.OpDelete(rec.Ref.HealthKey())},
		Else: []sdk.Op{sdk.OpGet(key, sdk.WithKeysOnly())},
	})
	if err == nil && !r.Succeeded && r.Results[0].Get.Count > 0 {
		return fmt.Errorf("deregister %s: %w", rec.Ref, registry.ErrContention)
	}
	return err
}

// withdrawAtEnd waits until the leadership ends or the announcement is closed, and deregisters the
// instance. It keeps trying for as long as the session keeps the record's lease alive.
func (a *Announcement) withdrawAtEnd() {
	t := a.term
	defer close(t.withdrawn)
	select {
	case <-t.leader.Context().Done():
		a.cancel()
	case <-a.ctx.Done():
	}
	a.writeLock <- struct{}{}
	defer func() { <-a.writeLock }()

	store := persistentStore{a.client}
	err := retryTransient(t.session.Context(), func(ctx context.Context) error {
		rec, _, err := registry.New(registry.Config{Store: store}).Get(ctx, a.ref)
		if err != nil || rec.Instance.Source != t.source {
			return err
		}
		return deleteUnchanged(ctx, store, rec)
	})
	if err != nil && t.session.Err() == nil {
		t.err = fmt.Errorf("deregister %s: %w", a.ref, err)
	}
}

// awaitWithdrawal returns the result of withdrawAtEnd. Even if ctx is done, it waits for a second.
func (a *Announcement) awaitWithdrawal(ctx context.Context) error {
	ctx, cancel := ctxutil.Context(ctx, ctxutil.Grace)
	defer cancel()
	select {
	case <-a.term.withdrawn:
		return a.term.err
	case <-ctx.Done():
		return fmt.Errorf("deregister %s: %w; still retrying in the background", a.ref, context.Cause(ctx))
	}
}
