package barrier

import (
	"context"
	"errors"
	"strings"

	"github.com/musterhq/muster/internal/ctxutil"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrNotHeld: the barrier was held, or the party inside, and isn't any more.
	ErrNotHeld = errors.New("barrier: not held any more")
	// ErrReleased is the cause of a context after Release or Leave.
	ErrReleased = errors.New("barrier: released")
)

var words = waitqueue.Words{Recipe: "barrier", Lost: ErrNotHeld, Left: ErrReleased, UsesName: true}

// What a barrier's key says. No key is as good as a lowered one.
const (
	raised  = "raised"
	lowered = "lowered"
)

// Barrier is a barrier by name.
type Barrier struct {
	client *sdk.Client
	name   string
	prefix string // of those who hold it
}

// New names a barrier; nothing is sent yet. A slash at the end of name makes no difference.
func New(c *sdk.Client, name string) *Barrier {
	name = strings.TrimSuffix(name, "/")
	return &Barrier{client: c, name: name, prefix: name + "/"}
}

// Raise puts the barrier up, until somebody lowers it. It may be up already.
func (b *Barrier) Raise(ctx context.Context) error { return b.set(ctx, raised) }

// Lower undoes Raise, also if ctx has ended: it tries for a second at least, since nothing else would ever lower the barrier.
// Those who Hold it still keep it up.
func (b *Barrier) Lower(ctx context.Context) error {
	ctx, cancel := ctxutil.Context(ctx, ctxutil.Grace)
	defer cancel()
	return b.set(ctx, lowered)
}

func (b *Barrier) set(ctx context.Context, to string) error {
	for {
		r, err := b.client.Get(ctx, b.name)
		if err != nil {
			return words.Describe(b.name, err)
		}
		kv, ok := r.First()
		if (ok && string(kv.Value) == raised) == (to == raised) {
			return nil
		}
		t, doubt, err := outcome.Txn(ctx, b.client, sdk.Txn{
			If:   []sdk.Cmp{sdk.CmpMod(b.name, "=", kv.ModRevision)},
			Then: []sdk.Op{sdk.OpPut(b.name, []byte(to))},
		})
		if err != nil {
			return words.Describe(b.name, err)
		}
		// After a lost response, the change may be this call's. Writing again could undo a later one.
		if t.Succeeded || doubt {
			return nil
		}
	}
}

// Hold keeps the barrier up until Release, or until the session ends. Any number may hold it at once.
func (b *Barrier) Hold(ctx context.Context, s *sdk.Session) (*Hold, error) {
	p, err := waitqueue.Enter(ctx, waitqueue.Config{Session: s, Prefix: b.prefix, Wait: waitqueue.Anywhere})
	h, err := words.Hold(p, err, b.name, 0)
	if err != nil {
		return nil, err
	}
	return &Hold{h}, nil
}

// Wait returns nil once the barrier is open: neither raised nor held, at one revision. Else it tells why it can't wait.
func (b *Barrier) Wait(ctx context.Context) error {
	for {
		r, _, err := outcome.WaitTxn(ctx, b.client, sdk.Txn{Then: []sdk.Op{
			sdk.OpGet(b.name),
			sdk.OpGet(b.prefix, sdk.WithPrefix(), sdk.WithLimit(1)),
		}})
		if err != nil {
			return words.Describe(b.name, err)
		}
		state, _ := r.Results[0].Get.First()
		holder, held := r.Results[1].Get.First()
		switch {
		case string(state.Value) == raised:
			err = waitqueue.Until(ctx, b.client, b.name, r.Header.Revision, nil)
		case held:
			if err = waitqueue.CheckLeased(holder); err == nil {
				err = waitqueue.AwaitRelease(ctx, b.client, holder, r.Header.Revision)
			}
		default:
			return nil
		}
		if err != nil {
			return words.Describe(b.name, err)
		}
	}
}

// Hold keeps a barrier up.
type Hold struct{ held *waitqueue.Held }

// Context ends when the barrier may no longer be up: at the session's local deadline (cause sdk.ErrSessionLost), or with
// Release (cause ErrReleased).
//
// It also ends, with cause ErrNotHeld, when the key is deleted. A lost permission to read the key
// ends it too, but may go unnoticed until the key changes.
func (h *Hold) Context() context.Context { return h.held.Context() }

// Token is greater than that of everybody who began to hold the barrier earlier.
func (h *Hold) Token() sdk.Token { return h.held.Token() }

// Key is the own key in the store.
func (h *Hold) Key() string { return h.held.Key() }

// Guard gives the compares to put into a transaction's If, so that it does nothing once the barrier isn't held any more.
func (h *Hold) Guard() []sdk.Cmp { return h.held.Guard() }

// Verify asks the quorum whether the barrier is still held: nil, ErrNotHeld, sdk.ErrSessionLost, or why it can't tell.
func (h *Hold) Verify(ctx context.Context) error { return h.held.Verify(ctx) }

// Release lets go of the barrier, also if ctx has ended: what can't be done in time goes on in the background until the session
// ends. Calling it again is harmless, and tells what came of it.
func (h *Hold) Release(ctx context.Context) error { return h.held.Leave(ctx) }
