package counter

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"

	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// ErrOverflow: the sum doesn't fit into 64 bits.
var ErrOverflow = errors.New("counter: the sum would overflow")

// Counter is a number by name.
type Counter struct {
	session *sdk.Session
	name    string
	note    string        // the key of what this Counter did last
	turn    chan struct{} // held while adding, and guards the rest

	additions uint64
	value     int64 // the sum as last seen
	mod       int64 // and the revision of its last change
}

// New names a counter, which is 0 until something is added; nothing is sent yet. A slash at the end of name makes no difference.
func New(s *sdk.Session, name string) *Counter {
	name = strings.TrimSuffix(name, "/")
	id := identity{s, name}
	c, exists := counters.LoadOrStore(id, &Counter{session: s, name: name, note: name + "/" + waitqueue.Nonce(s), turn: make(chan struct{}, 1)})
	if !exists {
		context.AfterFunc(s.Context(), func() { counters.Delete(id) })
	}
	return c.(*Counter)
}

// counters maps an identity to its *Counter until the session ends. Each Counter keeps a key in the
// store, so a program that calls New for every addition must get the same one.
var counters sync.Map

type identity struct {
	session *sdk.Session
	name    string
}

// Get asks the quorum for the sum.
func (c *Counter) Get(ctx context.Context) (int64, error) {
	r, err := c.session.Client().Get(ctx, c.name)
	if err != nil {
		return 0, c.failed(err)
	}
	kv, _ := r.First()
	n, err := c.number(kv)
	if err != nil {
		return 0, c.failed(err)
	}
	return n, nil
}

// Add adds delta, which may be negative, and returns the sum with it.
func (c *Counter) Add(ctx context.Context, delta int64) (int64, error) {
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return 0, c.failed(context.Cause(ctx))
	}
	c.additions++
	ctx, cancel := waitqueue.Join(ctx, c.session)
	defer cancel()
	maybe := false                       // added, by a try of an earlier round
	for fresh := false; ; fresh = true { // what is known of the number is of this call
		sum := c.value + delta
		if delta != 0 && (delta > 0) != (sum > c.value) {
			if fresh {
				return 0, c.failed(ErrOverflow)
			}
			sum = c.value // changes nothing, and the next round knows
			c.mod = -1
		}
		r, doubt, err := outcome.WaitTxn(ctx, c.session.Client(), sdk.Txn{
			If: []sdk.Cmp{sdk.CmpMod(c.name, "=", c.mod)},
			Then: []sdk.Op{
				sdk.OpPut(c.name, strconv.AppendInt(nil, sum, 10)),
				sdk.OpPut(c.note, fmt.Appendf(nil, "%d %d", c.additions, sum), sdk.WithLease(c.session.Lease())),
			},
			Else: []sdk.Op{sdk.OpGet(c.name), sdk.OpGet(c.note)},
		})
		if err != nil {
			c.session.Heed(err)
			if maybe && !errors.Is(err, sdk.ErrUnknownOutcome) {
				err = fmt.Errorf("%w: %w", sdk.ErrUnknownOutcome, err)
			}
			return 0, c.failed(err)
		}
		if r.Succeeded {
			c.value, c.mod = sum, r.Header.Revision
			return sum, nil
		}
		if err := c.learn(r); err != nil {
			return 0, c.failed(err)
		}
		// If it wasn't this call that changed the number, no late copy of its try is executed any more. Without a note it may
		// have been: that goes with the lease.
		note, noted := r.Results[1].Get.First()
		if which, sum, _ := strings.Cut(string(note.Value), " "); doubt && which == strconv.FormatUint(c.additions, 10) {
			return strconv.ParseInt(sum, 10, 64)
		}
		maybe = maybe || doubt && !noted
	}
}

// learn takes in what the sum is now.
func (c *Counter) learn(r sdk.TxnResult) (err error) {
	kv, _ := r.Results[0].Get.First()
	c.mod = kv.ModRevision
	c.value, err = c.number(kv)
	return err
}

func (c *Counter) number(kv sdk.KV) (int64, error) {
	if kv.ModRevision == 0 {
		return 0, nil
	}
	n, err := strconv.ParseInt(string(kv.Value), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("the key holds %q, which is no number; put one", kv.Value)
	}
	return n, nil
}

func (c *Counter) failed(err error) error {
	return waitqueue.Words{Recipe: "counter", UsesName: true}.Describe(c.name, err)
}
