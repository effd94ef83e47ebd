package counter

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// ErrOverflow reports that the sum does not fit in an int64.
var ErrOverflow = errors.New("counter: the sum would overflow")

// A Counter is a named integer in the store. It is safe for concurrent use.
type Counter struct {
	session *sdk.Session
	name    string
	note    string        // the key that records this Counter's last addition
	turn    chan struct{} // mutex held during Add; guards the fields below

	additions uint64
	value     int64 // the sum as last seen
	mod       int64 // the mod revision of the counter's key, as last seen
	pace      pace
}

// New returns the counter with the given name, whose initial value is 0. It sends no request. A
// trailing slash in name is ignored.
func New(s *sdk.Session, name string) *Counter {
	name = strings.TrimSuffix(name, "/")
	id := identity{s, name}
	c, exists := counters.LoadOrStore(id, &Counter{session: s, name: name, note: name + "/" + waitqueue.Nonce(s), turn: make(chan struct{}, 1)})
	if !exists {
		context.AfterFunc(s.Context(), func() { counters.Delete(id) })
	}
	return c.(*Counter)
}

// counters caches the *Counter for each session and name until the session ends. Each Counter keeps
// its own key in the store. Without the cache, a program that calls New for every addition would
// create ever more keys.
var counters sync.Map

type identity struct {
	session *sdk.Session
	name    string
}

// Get returns the counter's value with a linearizable read.
func (c *Counter) Get(ctx context.Context) (int64, error) {
	r, err := c.session.Client().Get(ctx, c.name)
	if err != nil {
		return 0, c.wrapError(err)
	}
	kv, _ := r.First()
	n, err := c.parseValue(kv)
	if err != nil {
		return 0, c.wrapError(err)
	}
	return n, nil
}

// Add adds delta, which may be negative, and returns the new value. It waits through outages until
// ctx or the session ends. If the error is sdk.ErrUnknownOutcome, the addition may have been
// applied. Any other error, such as [ErrOverflow], means that it was not applied.
func (c *Counter) Add(ctx context.Context, delta int64) (int64, error) {
	if !chanutil.Acquire(ctx, c.turn) {
		return 0, c.wrapError(context.Cause(ctx))
	}
	defer func() { <-c.turn }()
	c.additions++
	ctx, cancel := waitqueue.Join(ctx, c.session)
	defer cancel()
	maybe := false // an earlier attempt may have been applied
	c.pace.begin(c.mod)
	// fresh is true once this call has read the value from the store.
	for fresh := false; ; fresh = true {
		if !c.pace.wait(ctx) {
			return 0, c.describeFailure(context.Cause(ctx), maybe)
		}
		sum := c.value + delta
		if delta != 0 && (delta > 0) != (sum > c.value) {
			if fresh {
				return 0, c.wrapError(ErrOverflow)
			}
			sum = c.value // make the comparison below fail, so that the transaction reads the value
			c.mod = -1
		}
		t := sdk.Txn{
			If: []sdk.Cmp{sdk.CmpMod(c.name, "=", c.mod)},
			Then: []sdk.Op{
				sdk.OpPut(c.name, strconv.AppendInt(nil, sum, 10)),
				sdk.OpPut(c.note, fmt.Appendf(nil, "%d %d", c.additions, sum), sdk.WithLease(c.session.Lease())),
			},
			Else: append([]sdk.Op{sdk.OpGet(c.name), sdk.OpGet(c.note)}, c.pace.listRivals(c.name+"/")...),
		}
		sent := time.Now()
		r, doubt, err := outcome.WaitTxn(ctx, c.session.Client(), t)
		if err != nil {
			c.session.Heed(err)
			return 0, c.describeFailure(err, maybe)
		}
		if r.Succeeded {
			c.value, c.mod = sum, r.Header.Revision
			c.pace.won(time.Since(sent))
			return sum, nil
		}
		invalid := c.recordValue(r.Results[0])
		// The counter has changed, so a delayed duplicate of this attempt can no longer succeed.
		// The key c.note shows whether it was this attempt that changed the counter. That key
		// expires with the lease, so if it is missing, the outcome is unknown.
		note, noted := r.Results[1].Get.First()
		if which, sum, _ := strings.Cut(string(note.Value), " "); doubt && which == strconv.FormatUint(c.additions, 10) {
			return strconv.ParseInt(sum, 10, 64)
		}
		maybe = maybe || doubt && !noted
		if invalid != nil {
			return 0, c.describeFailure(invalid, maybe)
		}
		c.pace.lost(time.Since(sent), r.Header.Revision, r.Results[2:])
	}
}

// describeFailure returns the error of an addition. If maybe is set, it may have been applied.
func (c *Counter) describeFailure(err error, maybe bool) error {
	if maybe && !errors.Is(err, sdk.ErrUnknownOutcome) {
		err = fmt.Errorf("%w: %w", sdk.ErrUnknownOutcome, err)
	}
	return c.wrapError(err)
}

// recordValue remembers the value that r has read. It does not remember the revision of an invalid
// value, because the next addition would then overwrite that value.
func (c *Counter) recordValue(r sdk.OpResult) error {
	kv, _ := r.Get.First()
	value, err := c.parseValue(kv)
	if err == nil {
		c.value, c.mod = value, kv.ModRevision
	}
	return err
}

func (c *Counter) parseValue(kv sdk.KV) (int64, error) {
	if kv.ModRevision == 0 {
		return 0, nil
	}
	n, err := strconv.ParseInt(strings.TrimSpace(string(kv.Value)), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("the key holds %q, which is not a number; "+
			"use another name, or set it to an integer if it is this counter's", kv.Value)
	}
	return n, nil
}

func (c *Counter) wrapError(err error) error {
	return waitqueue.ErrorSet{Recipe: "counter", UsesName: true}.Describe(c.name, err)
}
