package node

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"sync"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
)

// authorMemory returns the size limit for the table of authors in a member with the given memory.
func authorMemory(memory int64) int {
	const share, least, most = 128, 2 << 20, 4 << 20
	if memory == 0 {
		return most
	}
	return int(min(max(memory/share, least), most))
}

// An authorKeeper moves the writes of live keys into the journal's table of authors before the
// journal drops them. It reads published views in the background, so a write costs the applier
// nothing. On a nil authorKeeper, advance and wait do nothing.
type authorKeeper struct {
	journal *journal.Journal
	view    func() *machine.View
	skip    func(*mvcc.Moment, []byte) bool // may be nil
	limit   int

	due        int64 // the revision at which the next pass starts; only the applier uses it
	background sync.WaitGroup
	passing    sync.Mutex // held during a pass
}

func newAuthorKeeper(cfg *Config, view func() *machine.View) *authorKeeper {
	if cfg.Journal == nil {
		return nil
	}
	return &authorKeeper{
		journal: cfg.Journal, view: view, skip: cfg.SkipAuthor, limit: authorMemory(cfg.Memory),
		due: cfg.Journal.Retained() + journal.RetainEvery,
	}
}

// advance starts a pass if one is due at the published revision rev. It waits only if the previous
// pass is still running, whose revisions the journal would otherwise soon drop.
func (k *authorKeeper) advance(rev int64) {
	if k == nil || rev < k.due {
		return
	}
	k.wait()
	k.due = rev + journal.RetainEvery
	k.background.Go(func() { k.pass(nil) })
}

func (k *authorKeeper) wait() {
	if k != nil {
		k.background.Wait()
	}
}

func (k *authorKeeper) pass(fetched []journal.Write) {
	k.passing.Lock()
	defer k.passing.Unlock()
	v := k.view().KV
	k.journal.Retain(k.store(v, max(k.journal.Retained(), v.Rev()-journal.Capacity)), k.limit, fetched)
}

// store returns the keys of v, prepared for a search of all revisions from recent on.
func (k *authorKeeper) store(v *mvcc.View, recent int64) authoredKeys {
	now, _ := v.At(0) // the current revision always exists
	return authoredKeys{now, v.Survivors(recent), k.skip}
}

// authoredKeys implements [journal.Store].
type authoredKeys struct {
	now       *mvcc.Moment
	survivors *mvcc.Survivors
	skip      func(*mvcc.Moment, []byte) bool
}

func (s authoredKeys) Rev() int64 { return s.now.Rev() }

func (s authoredKeys) Live(first, last int64) iter.Seq2[int64, []byte] {
	return func(yield func(int64, []byte) bool) {
		var found int64
		for rev, r := range s.survivors.Between(first, last) {
			if rev == found || r.Lease() != 0 || (s.skip != nil && s.skip(s.now, r.Key())) {
				continue
			}
			found = rev
			if !yield(rev, r.Key()) {
				return
			}
		}
	}
}

// fetchBatch is the number of revisions in one request for other members' writes.
const fetchBatch = 5000

// FetchAuthors fills the table of authors with the writes that this member has missed; see
// [journal.Journal.Missed]. It calls fetch for other members' writes of some revisions. The member
// must have a journal.
func (n *Node) FetchAuthors(ctx context.Context, fetch func(context.Context, []int64) ([]journal.Write, error)) error {
	k := n.authors
	defer n.journals.saveAuthorsAgain() // the other members may be gone before the next checkpoint

	var fetched []journal.Write
	adopt := func() {
		slices.SortFunc(fetched, func(a, b journal.Write) int { return cmp.Compare(a.Rev, b.Rev) })
		k.pass(fetched)
		fetched = fetched[:0]
	}

	last := k.journal.Missed()
	for revs := k.unknownRevisions(1, last); len(revs) > 0; revs = k.unknownRevisions(revs[len(revs)-1]+1, last) {
		writes, err := fetch(ctx, revs)
		if err != nil {
			adopt()
			return err
		}
		if fetched = append(fetched, writes...); len(fetched) >= 4*fetchBatch {
			adopt()
		}
	}
	adopt()
	k.journal.NoteFetched(last)
	return nil
}

// unknownRevisions returns the first batch of live keys' revisions that the journal lacks.
func (k *authorKeeper) unknownRevisions(first, last int64) (revs []int64) {
	v := k.view().KV
	for rev := range k.store(v, v.Rev()).Live(first, last) {
		if _, known := k.journal.Lookup(rev); known {
			continue
		}
		if revs = append(revs, rev); len(revs) == fetchBatch {
			break
		}
	}
	return revs
}
