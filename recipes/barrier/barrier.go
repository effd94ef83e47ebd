package barrier

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/internal/client/await"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrNotHeld reports that a hold on the barrier, or a participant's key, has been lost.
	ErrNotHeld = waitqueue.NewLostError("barrier: no longer held")
	// ErrReleased is the cause with which a context ends after [Hold.Release] or [Inside.Leave].
	ErrReleased = errors.New("barrier: released")
)

var errorSet = waitqueue.ErrorSet{Recipe: "barrier", Lost: ErrNotHeld, Left: ErrReleased, UsesName: true}

// Values of a barrier's key. If the key is missing, the barrier is lowered.
const (
	raised  = "raised"
	lowered = "lowered"
)

func isRaised(kv sdk.KV) bool { return strings.TrimSpace(string(kv.Value)) == raised }

// isOtherRecipe reports whether kv holds state that a counter, a semaphore or a double barrier
// would lose if it were overwritten.
func isOtherRecipe(kv sdk.KV) bool {
	if p := (round{}); p.parse(kv.Value) {
		return p.state == open
	}
	n, err := strconv.ParseInt(strings.TrimSpace(string(kv.Value)), 10, 64)
	return err == nil && n != 0
}

// A Barrier is a named barrier that blocks [Barrier.Wait] while it is raised or held.
type Barrier struct {
	client *sdk.Client
	name   string
	prefix string // prefix of the holders' keys
}

// New returns the barrier with the given name. It sends no request. A trailing slash in name is
// ignored.
func New(c *sdk.Client, name string) *Barrier {
	name = strings.TrimSuffix(name, "/")
	return &Barrier{client: c, name: name, prefix: name + "/"}
}

// Raise closes the barrier until Lower is called. Raising a raised barrier has no effect. It fails
// if the name is in use by a counter, a semaphore or a double barrier.
func (b *Barrier) Raise(ctx context.Context) error { return b.set(ctx, raised) }

// Lower undoes Raise. Because a raised barrier never expires, Lower tries for at least a second
// even if ctx has ended. The barrier stays closed while any [Hold] exists.
func (b *Barrier) Lower(ctx context.Context) error {
	ctx, cancel := ctxutil.Context(ctx, ctxutil.Grace)
	defer cancel()
	return b.set(ctx, lowered)
}

func (b *Barrier) set(ctx context.Context, to string) error {
	for {
		r, err := b.client.Get(ctx, b.name)
		if err != nil {
			return errorSet.Describe(b.name, err)
		}
		kv, _ := r.First()
		if isRaised(kv) == (to != lowered) {
			return nil
		}
		if isOtherRecipe(kv) {
			return errorSet.Describe(b.name, fmt.Errorf(
				"%w: %q holds %q, which is not the state of a barrier; use another name",
				waitqueue.ErrUnrelated, kv.Key, kv.Value))
		}
		t, doubt, err := outcome.Txn(ctx, b.client, sdk.Txn{
			If:   []sdk.Cmp{sdk.CmpMod(b.name, "=", kv.ModRevision)},
			Then: []sdk.Op{sdk.OpPut(b.name, []byte(to))},
		})
		if err != nil {
			return errorSet.Describe(b.name, err)
		}
		// If a response was lost, the comparison may have failed only because an earlier attempt of
		// this call succeeded. Do not write again, since that could undo a later change by another
		// client.
		if t.Succeeded || doubt {
			return nil
		}
	}
}

// Hold closes the barrier until the hold is released or the session ends. It does not wait for
// other holders; any number of holds may exist at once.
func (b *Barrier) Hold(ctx context.Context, s *sdk.Session) (*Hold, error) {
	p, err := waitqueue.Enter(ctx, waitqueue.Config{Session: s, Prefix: b.prefix, Wait: waitqueue.SkipWait})
	h, err := errorSet.Hold(p, err, b.name, 0)
	if err != nil {
		return nil, err
	}
	return &Hold{h}, nil
}

// Wait blocks until the barrier is neither raised nor held. Both conditions must be true in the
// same read. Wait keeps waiting during an outage. It returns an error if ctx ends or a request
// fails permanently.
func (b *Barrier) Wait(ctx context.Context) error {
	// Wait watches one hold at a time, the oldest and the newest in turn. Holds that end in order of
	// age, or in reverse, then do not wake every waiter once each.
	for order, other := sdk.Ascending, sdk.Descending; ; order, other = other, order {
		r, _, err := outcome.WaitTxn(ctx, b.client, sdk.Txn{Then: []sdk.Op{
			sdk.OpGet(b.name),
			sdk.OpGet(b.prefix, sdk.WithPrefix(), sdk.WithSort(sdk.SortByCreate, order), sdk.WithLimit(1)),
		}})
		if err != nil {
			return errorSet.Describe(b.name, err)
		}
		state, _ := r.Results[0].Get.First()
		holder, held := r.Results[1].Get.First()
		switch {
		case isRaised(state):
			err = await.Event(ctx, b.client, b.name, r.Header.Revision, nil)
		case held:
			if err = waitqueue.CheckLeased(holder); err == nil {
				err = waitqueue.AwaitRelease(ctx, b.client, holder, r.Header.Revision)
			}
		default:
			return nil
		}
		if err != nil {
			return errorSet.Describe(b.name, err)
		}
	}
}

// A Hold keeps a barrier closed.
type Hold struct{ held *waitqueue.Held }

// Context returns a context that ends when the hold can no longer be relied on. Its cause is then
// one of:
//
//   - ErrReleased, after Release.
//   - ErrNotHeld, if the key is deleted.
//   - sdk.ErrSessionLost, at the session's deadline, which comes before the lease expires.
//
// The context also ends if the client loses permission to read the key. That may go unnoticed until
// the key next changes.
func (h *Hold) Context() context.Context { return h.held.Context() }

// Token returns a fencing token that is greater than those of all earlier holds.
func (h *Hold) Token() sdk.Token { return h.held.Token() }

// Key returns the key that represents the hold.
func (h *Hold) Key() string { return h.held.Key() }

// Guard returns comparisons for [sdk.Txn.If] that fail once the hold ends.
func (h *Hold) Guard() []sdk.Cmp { return h.held.Guard() }

// Verify checks with a linearizable read that the hold still exists. It returns nil if so,
// ErrNotHeld or sdk.ErrSessionLost if not, and any other error if the check failed.
func (h *Hold) Verify(ctx context.Context) error { return h.held.Verify(ctx) }

// Release ends the hold by deleting its key. It waits for the deletion until ctx ends, or for 5 s
// if ctx has no deadline. If ctx has already ended, it still waits for up to a second. If the wait
// ends first, the deletion continues in the background until the session ends. Call Release again
// to get the result.
func (h *Hold) Release(ctx context.Context) error { return h.held.Leave(ctx) }
