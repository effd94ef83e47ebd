package keysync

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

// An Action is what a plan does to a key.
type Action string

// The actions.
const (
	Create Action = "create"
	Update Action = "change"
	Delete Action = "delete"

	keep Action = "keep" // the key is not written, but must not have changed
)

// A Change is one step of a plan.
type Change struct {
	Action   Action
	Key      string
	Old, New []byte
	// OldFlags and NewFlags are the key's flags in Consul's API.
	OldFlags, NewFlags uint64

	guard     int64  // the key's modification revision, or 0 if it does not exist
	unguarded bool   // the change is too large for a conditional write
	made      bool   // Apply has made the change
	flagsSize int64  // of the key and value that store the flags now, or 0 if there are none
	hides     string // a v2 file that a directory hides after the change

	// These fields serve copies and moves.
	joined   bool    // the change must be in the same transaction as the one before it
	after    *Change // if not nil, the guard is the revision at which that change is made
	revision int64   // at which Apply has made the change, or 0 if that is unknown
	omitted  int     // the size of the old value, if Old is left empty to save memory

	// These fields serve the rule for live records.
	kind       liveKind
	skip       Reason // why the change is dropped
	created    int64  // the key's create revision, or 0 if it does not exist
	lease      int64  // the deadline of the key or, for an itemState, of the item's delay
	needsLease bool   // lease is unusable, so a new one must be granted
}

// A Reason says why a key is left out.
type Reason string

// The reasons for leaving out a key.
const (
	LeasedThen   Reason = "leased-then"   // it had a lease in the wanted state
	LeasedNow    Reason = "leased-now"    // it has a lease in the cluster
	System       Reason = "system"        // it is under [SystemPrefix]
	FlagsKey     Reason = "consul-flags"  // it stores another key's flags, which belong to that key
	ConsulLock   Reason = "consul-lock"   // it is a Consul session or lock record, or a session holds it
	ChangedLater Reason = "changed-later" // it changed after the span of revisions that is undone
	AfterPreview Reason = "after-preview" // it was written or deleted after Options.Previewed
	InUse        Reason = "in-use"        // it is a live record that is not missing, or must stay so
	Expired      Reason = "expired"       // its deadline has passed, or its topic has trimmed it
	NumberTaken  Reason = "number-taken"  // it is a message whose sequence number a newer one has
	Partial      Reason = "partial"       // it needs another key of its queue or topic, which stays missing

	unchanged Reason = "unchanged" // it has the wanted content, and is not listed as skipped
)

// Skipped counts the keys that are left out for one reason.
type Skipped struct {
	Reason Reason `json:"reason"`
	Count  int    `json:"count"`
	// Examples holds the first few keys, escaped for display.
	Examples []string `json:"examples"`
}

// Options control how a plan is made.
type Options struct {
	// Revision is the revision of the cluster to compare with. The default is the newest. With the
	// revision of an earlier plan, the same plan is made again.
	Revision int64
	// Previewed, if positive, is the revision of an earlier plan that the user has confirmed. The
	// keys that were written or deleted since are left alone; see [ErrStalePreview].
	Previewed int64
	// Force allows an import to prune despite [ErrPruneEmpty] or [ErrPruneSiblings].
	Force bool
	// System includes the keys under [SystemPrefix] even if the prefix is not inside it.
	System bool
	// MaxBytes, if positive, limits the memory that the plan's changes take; see [ErrPlanTooLarge].
	MaxBytes int64
	// Progress, if not nil, is called regularly with the number of keys compared.
	Progress func(keys int)
}

// ErrPlanTooLarge reports that a plan exceeds Options.MaxBytes.
var ErrPlanTooLarge = errors.New("too many changes to hold in memory")

// A Plan holds the changes that bring a prefix to a wanted state.
type Plan struct {
	Prefix   string
	Revision int64    // the revision of the cluster that was compared
	Changes  []Change // in key order
	// Unchanged is the number of keys that already have the wanted value.
	Unchanged int
	// Skipped counts the keys that differ but are left alone.
	Skipped  []Skipped
	Warnings []Warning
	// Refusal, if not nil, is why the cluster would refuse the plan: a missing permission, a quota
	// or a value that is too large. It may also be a refusal to prune. Apply then writes nothing.
	Refusal error
	// Overtaken counts the changes that Apply dropped, because a program wrote their live records
	// first or their deadlines passed.
	Overtaken []Skipped

	batches         [][]*Change // the changes of each transaction
	fromHistory     bool        // the wanted state is an earlier revision in the cluster
	isName          bool        // in either state, the prefix seems to be the name of a key or a folder
	moves           bool        // each deleted key has a copy, so the store does not grow by it
	needsCompaction bool        // the changes fit only once the cluster has discarded history
}

// Transactions returns the number of transactions that the plan needs. The plan is atomic if there
// is at most one.
func (p *Plan) Transactions() int { return len(p.batches) }

// A goal is a wanted state of one prefix.
type goal struct {
	prefix     string
	list       func() (*listing, error)
	prune      bool   // delete the keys that the state lacks
	consulOnly bool   // ignore the keys that Consul's API cannot see
	since      int64  // the state's revision in this cluster, or 0 if it has none
	inCluster  bool   // the state is read from the cluster's history
	until      *State // if not nil, undo only the changes up to this state
}

func undoGoal(ctx context.Context, prefix string, past State) goal {
	g := goal{prefix: prefix, prune: true, list: func() (*listing, error) { return past.list(ctx, prefix) }}
	g.inCluster = past.inCluster
	if !past.unrelated {
		g.since = past.revision
	}
	return g
}

// PlanUndo returns the plan that makes the keys under prefix what they are in the state past. It
// changes no key.
func (c Cluster) PlanUndo(ctx context.Context, prefix string, past State, o Options) (*Plan, error) {
	return c.plan(ctx, undoGoal(ctx, prefix, past), o)
}

// PlanImport returns the plan that writes the keys of f. With prune, the plan also deletes the
// other keys under the file's prefix. PlanImport changes no key.
func (c Cluster) PlanImport(ctx context.Context, f *File, prune bool, o Options) (*Plan, error) {
	g := goal{prefix: f.Prefix, prune: prune, list: f.list, consulOnly: f.Consul && f.Prefix == "" && !f.hasSlashKeys()}
	if !prune && f.Prefix == "" {
		g.prefix = f.Folder() // the caller needs no permission for other keys
	}
	p, err := c.plan(ctx, g, o)
	if err == nil {
		p.Refusal = cmp.Or(p.checkRecords(), p.Refusal)
	}
	if err == nil && !o.Force {
		p.Refusal = cmp.Or(p.checkPruning(f), p.Refusal)
	}
	if err == nil && f.droppedFlags > 0 {
		p.Warnings = append(p.Warnings, Warning{Kind: FlagsDropped, Count: f.droppedFlags})
	}
	if err == nil && f.doubled.Count > 0 {
		p.Warnings = append(p.Warnings, f.doubled)
	}
	return p, err
}

func (c Cluster) plan(ctx context.Context, g goal, o Options) (*Plan, error) {
	for attempt := 1; ; attempt++ {
		rev, err := c.revision(ctx, g.prefix)
		if err != nil {
			return nil, err
		}
		p := &Plan{Prefix: g.prefix, Revision: cmp.Or(o.Revision, rev), fromHistory: g.inCluster}
		err = p.compare(ctx, c, g, o)
		if e, ok := errors.AsType[*CompactedError](err); ok && e.Revision == rev && o.Revision == 0 && attempt < 3 {
			continue // a compaction overtook the read
		}
		if err != nil {
			return nil, err
		}
		if err := c.check(ctx, p); err != nil {
			return nil, err
		}
		return p, nil
	}
}

// compare merges the states in key order, so that only the differences are held in memory.
func (p *Plan) compare(ctx context.Context, c Cluster, g goal, o Options) error {
	wanted, err := g.list()
	if err != nil {
		return err
	}
	now, err := c.At(p.Revision).list(ctx, g.prefix)
	if err != nil {
		return err
	}
	listings := []*listing{wanted, now}
	if g.until != nil {
		until, err := g.until.list(ctx, g.prefix)
		if err != nil {
			return err
		}
		listings = append(listings, until)
	}
	d := differ{plan: p, goal: g, system: o.System, previewed: o.Previewed, wanted: wanted, now: now}
	var paths v2Paths
	used := usages{}
	fits := func() bool { return o.MaxBytes <= 0 || d.size <= o.MaxBytes }
	err = merge(listings, o.Progress, func(key string, e []*entry) bool {
		planned := len(p.Changes)
		p.isName = p.isName || key == g.prefix || SuggestsFolder(g.prefix, key)
		used.note(e[0])
		used.note(e[1])
		switch {
		case g.until == nil:
			d.add(key, e[0], e[1], false)
		case sameContent(e[0], e[2]): // the span did not change the key
		case g.until.unrelated:
			d.add(key, e[0], e[1], !sameContent(e[1], e[2]))
		default:
			d.add(key, e[0], e[1], !sameVersion(e[1], e[2]))
		}
		if changed := len(p.Changes) > planned; changed && e[0] != nil {
			paths.add(p, v2Path{key, planned, e[0].v2})
		} else if !changed && e[0] == nil && e[1] != nil {
			paths.add(p, v2Path{key, -1, e[1].v2})
		}
		return fits()
	})
	if err != nil {
		return err
	}
	if !fits() {
		return fmt.Errorf("%w: they exceed %d bytes; choose a longer prefix", ErrPlanTooLarge, o.MaxBytes)
	}
	if err := p.skipDeletedAfterPreview(ctx, c, o.Previewed); err != nil {
		return err
	}
	if g.until != nil {
		if err := p.skipDeletedAgain(ctx, c, *g.until); err != nil {
			return err
		}
	}
	if err := c.protectLive(ctx, p, g.since, used); err != nil {
		return err
	}
	p.warn(now.flagsHidden)
	return nil
}

// A differ decides what a plan does with each key.
type differ struct {
	plan        *Plan
	goal        goal
	system      bool
	previewed   int64
	wanted, now *listing
	size        int64 // memory held by the changes
}

// add plans one key. An entry is nil if the key does not exist in that state.
func (d *differ) add(key string, wanted, now *entry, changedLater bool) {
	if wanted == nil && (!d.goal.prune || d.goal.consulOnly && !isConsulKey(key)) {
		return
	}
	same, restarted := sameContent(wanted, now), mayHaveRestarted(wanted, now, d.goal.since)
	if same && !restarted {
		d.plan.Unchanged++
		return
	}
	reason := d.reasonToSkip(key, wanted, now)
	// Whether a sequence must be raised depends on its history, so protectLive decides that.
	deferred := restarted && reason == ""
	if same {
		reason = unchanged
	} else if reason == "" && changedLater {
		reason = ChangedLater
	} else if reason == "" && d.previewed > 0 && now != nil && now.revision > d.previewed {
		reason = AfterPreview
	}
	if reason != "" && !deferred {
		d.plan.leaveOut(key, reason)
		return
	}
	c := Change{Action: Update, Key: key, skip: reason}
	if now == nil {
		c.Action = Create
	} else {
		c.Old, c.OldFlags, c.guard, c.created = now.value, now.flags, now.revision, now.created
	}
	if wanted == nil {
		c.Action = Delete
	} else {
		c.New, c.NewFlags, c.lease = wanted.value, wanted.flags, wanted.lease
	}
	c.flagsSize = d.now.flagsSize(key)
	const overhead = 128
	d.size += int64(overhead + len(key) + len(c.Old) + len(c.New))
	d.plan.Changes = append(d.plan.Changes, c)
}

func (d *differ) reasonToSkip(key string, wanted, now *entry) Reason {
	if reason := reservedReason(d.goal.prefix, key, d.system); reason != "" {
		return reason
	}
	dirThen, dirNow := d.wanted.expiringDir(key), d.now.expiringDir(key)
	switch {
	case now != nil && now.leased(), dirNow != "" && dirNow != dirThen:
		return LeasedNow
	case wanted != nil && (wanted.leased() && (now != nil || !wanted.hasDeadline()) || dirThen != dirNow):
		return LeasedThen
	case now != nil && now.held, wanted != nil && wanted.ephemeral:
		return ConsulLock
	}
	return ""
}

// reservedReason returns the reason to leave out one of Muster's own keys, or "".
func reservedReason(prefix, key string, system bool) Reason {
	switch {
	case strings.HasPrefix(key, SystemPrefix) && !system && !strings.HasPrefix(prefix, SystemPrefix):
		return System
	case strings.HasPrefix(key, configrecord.Root): // readers would apply an offer that came back
		return InUse
	case strings.HasPrefix(key, flagsPrefix):
		return FlagsKey
	case strings.HasPrefix(key, keyspace.ConsulLocks), strings.HasPrefix(key, keyspace.ConsulSessions):
		return ConsulLock
	}
	return ""
}

// leaveOut counts a key that the plan does not change.
func (p *Plan) leaveOut(key string, reason Reason) {
	if reason == unchanged {
		p.Unchanged++
	} else {
		p.Skipped = skip(p.Skipped, reason, key)
	}
}

// skip counts a key in list.
func skip(list []Skipped, reason Reason, key string) []Skipped {
	i := slices.IndexFunc(list, func(s Skipped) bool { return s.Reason == reason })
	if i < 0 {
		i, list = len(list), append(list, Skipped{Reason: reason})
	}
	list[i].Count++
	list[i].Examples = addExample(list[i].Examples, key)
	return list
}

// Folder returns the plan's prefix or, if that is empty, the innermost folder that holds all its
// changes. It is the prefix to undo in order to reverse the plan.
func (p *Plan) Folder() string {
	if p.Prefix != "" || len(p.Changes) == 0 {
		return p.Prefix
	}
	return commonFolder(p.Changes[0].Key, p.Changes[len(p.Changes)-1].Key)
}

// commonFolder returns the longest common prefix of a and b that ends in a slash and can be typed
// as an argument. It stops above SystemPrefix, because a prefix inside it includes Muster's keys.
func commonFolder(a, b string) string {
	n := 0
	for n < min(len(a), len(b)) && a[n] == b[n] && a[n] != 0 {
		n++
	}
	if strings.HasPrefix(a[:n], SystemPrefix) {
		return "/"
	}
	return a[:strings.LastIndexByte(a[:n], '/')+1]
}
