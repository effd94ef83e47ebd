package keysync

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/sdk"
)

// A Copy describes a copy or a move.
type Copy struct {
	// From and To are keys or, if Prefix is set, prefixes. A key that is copied to a folder, which
	// ends in a slash, keeps its last segment.
	From, To string
	Prefix   bool
	// Move deletes each key from the source.
	Move bool
	// Overwrite allows a different value at the destination to be replaced; see [ErrExists].
	Overwrite bool
	// Literal allows names that probably lack a slash; see [ErrSlashMissing].
	Literal bool
	// Checked and Written, if not nil, are called regularly with the number of keys so far.
	Checked, Written func(keys int)
}

// A CopyResult says how much of a copy or a move was made.
type CopyResult struct {
	// From and To are escaped for display.
	From string `json:"source"`
	To   string `json:"destination"`
	// Keys is the number of keys in the source, or 0 if the copy was refused.
	Keys int `json:"keys"`
	// Of the keys that are done, Created were new at the destination, Overwritten had another value
	// there, and Equal had the same.
	Created     int `json:"created"`
	Overwritten int `json:"overwritten"`
	Equal       int `json:"equal"`
	// Unknown is set if the last transaction got no response, and so may have been applied too.
	Unknown      bool `json:"unknown,omitempty"`
	Transactions int  `json:"transactions"`
	// Revision is that of the last write, or 0 if there was none or it is unknown.
	Revision int64     `json:"revision"`
	Warnings []Warning `json:"warnings"`
}

// Done returns the number of keys that have been copied or moved.
func (r CopyResult) Done() int { return r.Created + r.Overwritten + r.Equal }

// ErrLeftBehind reports that a move is complete, but that its source has new keys.
var ErrLeftBehind = errors.New("the source has new keys")

// partBytes is the size of the changes that a copy holds in memory at a time. It exceeds
// maxTxnBytes, so that whatever fits in one transaction is one part.
const partBytes = 4 << 20

// Copy copies or moves keys. The result is valid even if the error is not nil.
//
// Copy reads the source and the destination at one revision, and checks all keys before it writes
// any. It holds only one part of the changes in memory, so it reads a large source twice.
//
// A move writes and deletes a key in one transaction, on condition that neither place has changed.
// If the destination has the value already, or the value is too large for such a transaction, the
// deletion has the same conditions. So every value is at one of the two places at all times, and
// repeating a move that has stopped finishes it.
func (c Cluster) Copy(ctx context.Context, o Copy) (CopyResult, error) {
	if !o.Prefix && strings.HasSuffix(o.To, "/") {
		o.To += o.From[strings.LastIndexByte(o.From, '/')+1:]
	}
	k := &copier{Cluster: c, job: o, keys: oneKey}
	if o.Prefix {
		k.keys = prefixRange
	}
	k.result = CopyResult{From: Display(o.From), To: Display(o.To), Warnings: []Warning{}}
	err := k.run(ctx)
	return k.result, err
}

// A copier executes one Copy.
type copier struct {
	Cluster
	job      Copy
	keys     selector
	revision int64 // at which both places are read
	result   CopyResult
}

func (k *copier) run(ctx context.Context) error {
	if err := k.job.Validate(); err != nil {
		return err
	}
	if err := k.begin(ctx); err != nil {
		return err
	}

	var only *part
	parts, keys, all := 0, 0, &checker{Cluster: k.Cluster}
	err := k.eachPart(ctx, k.job.Checked, func(p *part) error {
		only, parts, keys = p, parts+1, keys+p.keys
		if !k.job.Prefix {
			return nil
		}
		return p.check(ctx, all)
	})
	if err != nil {
		return err
	}
	if !k.job.Prefix {
		return k.applyOneKey(ctx, only)
	}

	k.result.Keys = keys
	if parts == 1 {
		err = k.apply(ctx, only)
	} else {
		err = k.eachPart(ctx, nil, func(p *part) error {
			if err := p.check(ctx, &checker{Cluster: k.Cluster}); err != nil {
				return err
			}
			return k.apply(ctx, p)
		})
	}
	if err != nil || !k.job.Move {
		return err
	}
	return k.checkSourceEmpty(ctx)
}

// applyOneKey first sends the changes unchecked, because the cluster makes or refuses one transaction
// as a whole. Only a refusal needs the probes, which name its cause or divide the transaction.
func (k *copier) applyOneKey(ctx context.Context, p *part) error {
	if _, fits := k.hasSpace(ctx, int64(p.bytes)); fits && len(p.Changes) > 0 {
		p.batches = [][]*Change{p.changes()}
		err := k.apply(ctx, p)
		_, conflict := errors.AsType[*ConflictError](err)
		if err == nil || conflict || k.result.Unknown || isTransient(err) {
			k.result.Keys = p.keys
			return err
		}
	}

	if err := p.check(ctx, &checker{Cluster: k.Cluster}); err != nil {
		return err
	}
	k.result.Keys = p.keys
	return k.apply(ctx, p)
}

// begin chooses the revision, and checks that both places can be used.
func (k *copier) begin(ctx context.Context) error {
	var counts [2]*pb.RangeResponse
	for i, name := range []string{k.job.To, k.job.From} {
		var err error
		if counts[i], err = k.count(ctx, name, k.keys); isDenied(err) {
			return refuse(sdk.ErrPermissionDenied, "permission denied: this user may not read %s", Display(name))
		} else if err != nil {
			return err
		}
	}

	target, source := counts[0], counts[1]
	switch {
	case source.Count == 0:
		return k.missingSource(ctx)
	case target.Count == 0 && !k.job.Prefix && !k.job.Literal && k.exists(ctx, k.job.To+"/", prefixRange):
		return refuse(ErrSlashMissing, "%s is a folder, but lacks its slash", Display(k.job.To))
	}

	k.revision = source.Header.GetRevision()
	return k.checkFoldersAbove(ctx)
}

// A part is a plan for consecutive keys of the source.
type part struct {
	Plan
	keys  int // of the source
	bytes int
}

func (p *part) add(c Change) {
	const overhead = 256
	p.Changes, p.bytes = append(p.Changes, c), p.bytes+overhead+len(c.Key)+len(c.New)
}

func (p *part) changes() []*Change {
	changes := make([]*Change, len(p.Changes))
	for i := range changes {
		changes[i] = &p.Changes[i]
	}
	return changes
}

// check divides the part into transactions, or returns the reason why the cluster would refuse it.
func (p *part) check(ctx context.Context, k *checker) error {
	err := k.check(ctx, &p.Plan, p.changes())
	return cmp.Or(err, p.Refusal)
}

// eachPart compares the source with the destination, and calls yield for each part of the changes.
// It stops at the first key that is refused.
func (k *copier) eachPart(ctx context.Context, progress func(int), yield func(*part) error) error {
	source, err := k.At(k.revision).listSelected(ctx, k.job.From, k.keys)
	if err != nil {
		return err
	}
	target, err := k.At(k.revision).listSelected(ctx, k.job.To, k.keys)
	if err != nil {
		return err
	}
	renamed := &listing{each: func(yield func(entry) bool) error {
		return source.each(func(e entry) bool {
			e.key = k.job.To + e.key[len(k.job.From):]
			return yield(e)
		})
	}}

	newPart := func() *part { return &part{Prefix: k.job.To, Revision: k.revision, moves: k.job.Move} }
	p, rules := newPart(), &copyRules{Copy: k.job, source: source, target: target}
	var failed error
	err = merge([]*listing{renamed, target}, progress, func(key string, e []*entry) bool {
		if failed = rules.check(key, e[0], e[1]); failed != nil || e[0] == nil {
			return failed == nil
		}
		if p.bytes > partBytes {
			failed, p = yield(p), newPart()
		}
		rules.plan(p, *e[0], e[1])
		return failed == nil
	})
	if err := cmp.Or(failed, err); err != nil {
		return err
	}
	k.result.Warnings = rules.warnings()
	return yield(p)
}

// plan adds the changes for one key. It gets the source's entry under its new key, and the entry at
// the destination, which may be nil.
func (r *copyRules) plan(p *part, e entry, existing *entry) {
	deletion := Change{
		Action: Delete, Key: r.oldKey(e.key), OldFlags: e.flags, guard: e.revision, omitted: len(e.value), joined: true,
	}
	if e.flags != 0 && !isConsulKey(e.key) {
		e.flags = 0
		r.droppedFlags++
	}

	put := Change{Action: Create, Key: e.key, New: e.value, NewFlags: e.flags, flagsSize: r.target.flagsSize(e.key)}
	if existing != nil {
		put.Action, put.guard, put.omitted = Update, existing.revision, len(existing.value)
	}
	switch p.keys++; {
	case !sameContent(&e, existing):
		p.add(put)
	case r.Move:
		p.add(Change{Action: keep, Key: e.key, guard: existing.revision})
	default:
		p.Unchanged++
	}
	if r.Move {
		deletion.flagsSize = r.source.flagsSize(deletion.Key)
		p.add(deletion)
	}
}

// separateLargeMoves divides each transaction that moves one key and exceeds a limit. The first
// half writes the copy, and the second deletes the source if that copy is still there.
func (k *checker) separateLargeMoves(ctx context.Context) error {
	var batches [][]*Change
	for _, batch := range k.plan.batches {
		if len(batch) != 2 || !batch[1].joined || batch[0].Action == keep {
			batches = append(batches, batch)
			continue
		}
		put, deletion := batch[0], batch[1]
		fits, err := k.accepts(ctx, proto.Size(guarded(batch...)))
		switch {
		case err != nil:
			return err
		case fits && put.width()+deletion.width() <= k.maxOps:
			batches = append(batches, batch)
		default:
			batches = append(batches, batch[:1], []*Change{{Action: keep, Key: put.Key, after: put}, deletion})
		}
	}
	k.plan.batches = batches
	return nil
}

// apply makes a part's changes, and adds them to the result.
func (k *copier) apply(ctx context.Context, p *part) error {
	r := &k.result
	made, err := k.Apply(ctx, &p.Plan, func(changes int) {
		if k.job.Move {
			changes /= 2 // approximately, because an equal key is only deleted
		}
		if k.job.Written != nil {
			k.job.Written(r.Done() + changes)
		}
	})
	r.Transactions, r.Unknown = r.Transactions+made.transactions, made.Unknown > 0
	if made.Before != 0 {
		r.Revision = made.Last
	}

	r.Equal += p.Unchanged
	for i, c := range p.Changes {
		switch {
		case c.Action == Delete, !c.made, k.job.Move && !p.Changes[i+1].made:
		case c.Action == Create:
			r.Created++
		case c.Action == Update:
			r.Overwritten++
		default:
			r.Equal++
		}
	}
	return err
}

// checkSourceEmpty reports the keys that other clients wrote under the source during a move.
func (k *copier) checkSourceEmpty(ctx context.Context) error {
	var left *pb.RangeResponse
	err := k.persist(ctx, func() (err error) {
		left, err = k.count(ctx, k.job.From, k.keys)
		return err
	})
	switch {
	case err != nil:
		return fmt.Errorf("cannot check that %s has no new keys: %w", Display(k.job.From), err)
	case left.Count > 0:
		return refuse(ErrLeftBehind, "%s still has %s, which another client wrote during the move",
			Display(k.job.From), Keys(int(left.Count)))
	}
	return nil
}
