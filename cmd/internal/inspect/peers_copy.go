package inspect

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/base/retry"
)

const (
	// copyTimeout limits one query of a copy. No caller waits for it, so it allows for a slow link.
	copyTimeout = 30 * time.Second
	maxCopyRest = time.Minute // between two attempts
)

var errNoSource = errors.New("a member that may know more has not answered")

// copyFromPeers fetches the history and the authors that this member lacks because it has joined
// late, so that they outlast the older members. Nothing waits for it.
func (a *API) copyFromPeers(ctx context.Context) {
	if a.node.WaitReady(ctx) != nil {
		return
	}

	rest, hasHistory := retry.Jittered(shareInterval, maxCopyRest), false
	for {
		hasHistory = hasHistory || a.copyHistory(ctx) == nil
		if a.copyAuthors(ctx) == nil && hasHistory {
			rest.Reset() // but go on, since a checkpoint from the leader makes the member miss writes
		}
		if !rest.Wait(ctx) {
			return
		}
	}
}

// A peerReply is the reply of one other member.
type peerReply struct {
	id uint64
	reply
}

// queryOthers returns the replies of the other members that answer, and whether all did.
func (a *API) queryOthers(ctx context.Context, q peerQuery) (answered []peerReply, all bool) {
	others := slices.DeleteFunc(slices.Clone(a.node.View().Members), func(m membership.Member) bool {
		return m.ID == a.node.ID()
	})
	for _, m := range others {
		if r, err := a.queryPatiently(ctx, m.ID, q); err == nil {
			answered = append(answered, peerReply{m.ID, r})
		}
	}
	return answered, len(answered) == len(others)
}

func (a *API) queryPatiently(ctx context.Context, member uint64, q peerQuery) (reply, error) {
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	return a.queryMember(ctx, member, q)
}

// copyHistory copies the peer whose history begins first. It returns nil once no peer can have more.
func (a *API) copyHistory(ctx context.Context) (err error) {
	log := a.member.History
	if log.Began().IsZero() {
		return nil
	}

	replies, all := a.queryOthers(ctx, peerQuery{Index: true})
	sources := slices.DeleteFunc(slices.Clone(replies), func(r peerReply) bool { return r.Index == nil })
	slices.SortStableFunc(sources, func(p, q peerReply) int {
		return cmp.Or(p.Index.Began().Compare(q.Index.Began()), len(p.Index.Gaps)-len(q.Index.Gaps))
	})
	for _, s := range sources { // after a success, the later ones have nothing to add
		err = errors.Join(err, log.Copy(*s.Index, func(c history.Chunk) ([]byte, error) {
			r, err := a.queryPatiently(ctx, s.id, peerQuery{Chunk: &c})
			if err != nil || r.Chunk == nil {
				return nil, cmp.Or(err, errNoSource)
			}
			return *r.Chunk, nil
		}))
	}

	switch {
	case log.Began().IsZero():
		return nil
	case !all || len(sources) < len(replies): // a member could not list its files
		return errNoSource
	}
	return err
}

// copyAuthors fetches the authors of the live keys whose writes this member has missed. It asks all
// members that answer, because only one of them knows each client's address.
func (a *API) copyAuthors(ctx context.Context) error {
	missed := a.member.Journal.Missed()
	if missed == 0 {
		return nil
	}
	sources, all := a.queryOthers(ctx, peerQuery{})
	if !all && !slices.ContainsFunc(sources, func(r peerReply) bool { return !r.MissedWrites }) {
		return errNoSource
	}
	if len(sources) == 0 { // the member is alone
		a.member.Journal.NoteFetched(missed)
		return nil
	}

	return a.node.FetchAuthors(ctx, func(ctx context.Context, revs []int64) ([]journal.Write, error) {
		writes := map[int64]journal.Write{}
		for _, s := range sources {
			r, err := a.queryPatiently(ctx, s.id, peerQuery{Revs: revs})
			if err != nil {
				return nil, err
			}
			mergeWrites(writes, r.Writes)
		}
		return slices.Collect(maps.Values(writes)), ctx.Err()
	})
}

// addCopyReply adds the parts that only a copying member asks for. It leaves out those that fail.
func (a *API) addCopyReply(r *reply, q peerQuery) {
	r.MissedWrites = a.member.Journal.Missed() != 0
	if q.Index {
		if x, err := a.member.History.Index(); err == nil {
			r.Index = &x
		}
	}
	if q.Chunk != nil {
		if data, err := a.member.History.ReadChunk(*q.Chunk); err == nil {
			r.Chunk = &data
		}
	}
}
