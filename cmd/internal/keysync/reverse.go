package keysync

import (
	"bytes"
	"context"
	"slices"
	"strings"
)

// PlanUndoSpan is like [Cluster.PlanUndo], but undoes only the changes between the states past and
// until. A key that is the same in both is ignored. A key that changed after until is skipped, with
// the reason [ChangedLater]. If until is [State.Unrelated], only a different content counts.
func (c Cluster) PlanUndoSpan(ctx context.Context, prefix string, past, until State, o Options) (*Plan, error) {
	g := undoGoal(ctx, prefix, past)
	g.until = &until
	return c.plan(ctx, g, o)
}

// ReversesExactly reports whether undoing p.Folder() from r.Before to r.Last would revert nothing
// but the plan's own changes. That is not so if another client wrote there between the first and
// the last transaction, or if r.Last is unknown. o must be the plan's options.
func (c Cluster) ReversesExactly(ctx context.Context, p *Plan, r Result, o Options) (bool, error) {
	if r.Last == 0 {
		return false, nil
	}
	if r.Last-r.Before == int64(r.transactions) {
		return true, nil // the plan made every revision of the span
	}
	before, err := c.At(r.Before).list(ctx, p.Folder())
	if err != nil {
		return false, err
	}
	after, err := c.At(r.Last).list(ctx, p.Folder())
	if err != nil {
		return false, err
	}
	applied := slices.DeleteFunc(slices.Concat(p.batches...), func(c *Change) bool { return !c.made })
	slices.SortFunc(applied, func(a, b *Change) int { return strings.Compare(a.Key, b.Key) })
	d, exact := differ{goal: goal{prefix: p.Folder()}, system: o.System, wanted: before, now: after}, true
	err = merge([]*listing{before, after}, o.Progress, func(key string, e []*entry) bool {
		if !sameContent(e[0], e[1]) && d.reasonToSkip(key, e[0], e[1]) == "" {
			i, found := slices.BinarySearchFunc(applied, key, func(c *Change, key string) int { return strings.Compare(c.Key, key) })
			exact = found && applied[i].produces(e[1])
		}
		return exact
	})
	return exact && err == nil, err
}

// produces reports whether e is the result of the change. A nil e is a key that does not exist.
func (c *Change) produces(e *entry) bool {
	if e == nil || c.Action == Delete {
		return e == nil && c.Action == Delete
	}
	return e.flags == c.NewFlags && bytes.Equal(e.value, c.New)
}
