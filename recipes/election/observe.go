package election

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"iter"

	"github.com/musterhq/muster/internal/client/await"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// Leader describes the leader of an election at a revision of the store.
type Leader struct {
	Key      string
	Value    []byte
	Lease    int64
	Token    Token
	Revision int64
}

// An Event is a state of the election. Leader is nil if there is no leader.
type Event struct {
	Leader   *Leader
	Revision int64
}

// An Observer reads an election without taking part in it.
type Observer struct {
	client *sdk.Client
	prefix string
	epoch  int64
}

// NewObserver returns an observer of the named election. It sends no request.
func NewObserver(c *sdk.Client, name string, opts ...Option) *Observer {
	return &Observer{client: c, prefix: prefix(name), epoch: configure(opts).epoch}
}

// Leader returns the current leader with a linearizable read, and reports whether there is one. There
// is none while the key of a longer name, such as NAME/other, blocks the candidates.
func (o *Observer) Leader(ctx context.Context) (Leader, bool, error) {
	r, err := o.read(ctx)
	kv, ok := r.First()
	if err != nil || !ok || await.IsNested(o.prefix, kv.Key) {
		return Leader{}, false, err
	}
	return *o.leader(kv, r.Header.Revision), true, nil
}

func (o *Observer) read(ctx context.Context) (sdk.GetResult, error) {
	r, err := o.client.Get(ctx, o.prefix, sdk.WithPrefix(), sdk.WithSort(sdk.SortByCreate, sdk.Ascending), sdk.WithLimit(1))
	if err != nil {
		err = fmt.Errorf("election: %s: %w", o.prefix, err)
	}
	return r, err
}

func (o *Observer) leader(kv sdk.KV, rev int64) *Leader {
	return &Leader{
		Key: kv.Key, Value: kv.Value, Lease: waitqueue.SessionLease(kv),
		Token: Token{Epoch: o.epoch, Revision: kv.CreateRevision}, Revision: rev,
	}
}

// Observe yields the current state and then each change of the leader or its value, in order.
// Short-lived leaders may be skipped. It waits through outages, and ends by yielding an error when
// ctx ends or a failure is permanent.
func (o *Observer) Observe(ctx context.Context) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		var last summary
		for first := true; ; first = false {
			r, err := outcome.Retry(ctx, func() (sdk.GetResult, error) { return o.read(ctx) })
			if err != nil {
				yield(Event{}, err)
				return
			}
			rev, before := r.Header.Revision, last
			kv, led := r.First()
			ev := Event{Revision: rev}
			blocked := led && await.IsNested(o.prefix, kv.Key)
			last = summary{}
			if led && !blocked {
				ev.Leader, last = o.leader(kv, rev), summarize(kv)
			}
			if (first || !last.looksLike(before)) && !yield(ev, nil) {
				return
			}
			switch {
			case blocked:
				err = waitqueue.AwaitRelease(ctx, o.client, kv, rev)
			case !led:
				err = await.Event(ctx, o.client, o.prefix, rev, nil, sdk.WithPrefix(), sdk.WithFilterDelete())
			default:
				var left bool
				if left, err = o.follow(ctx, &last, rev, yield); left {
					return
				}
			}
			if err != nil && !errors.Is(err, sdk.ErrCompacted) {
				yield(Event{}, fmt.Errorf("election: %s: %w", o.prefix, err))
				return
			}
		}
	}
}

// summary identifies the leader that an observer last reported. It holds only a hash of the
// leader's value. This saves memory in a server, which runs one observer for each of its clients.
type summary struct {
	key            string
	created, lease int64
	value          uint64
}

var valueSeed = maphash.MakeSeed()

func summarize(kv sdk.KV) summary {
	return summary{kv.Key, kv.CreateRevision, kv.Lease, maphash.Bytes(valueSeed, kv.Value)}
}

// looksLike reports whether a consumer would see no difference between s and other.
func (s summary) looksLike(other summary) bool {
	return s.created == other.created && s.value == other.value
}

// follow yields each change of the leader's value after revision rev, until the leader's key is
// deleted. It records each change in *last.
func (o *Observer) follow(ctx context.Context, last *summary, rev int64, yield func(Event, error) bool) (left bool, err error) {
	for b, err := range o.client.Watch(ctx, last.key, sdk.WithRev(rev+1)) {
		if err != nil {
			return false, err
		}
		for i, e := range b.Events {
			if e.Type == sdk.Delete || e.KV.CreateRevision != last.created {
				return false, nil
			}
			b.Events[i] = sdk.Event{} // do not retain the value while the consumer blocks
			before := *last
			*last = summarize(e.KV)
			// While a candidate waits over HTTP, the server attaches the candidate's key to a short
			// lease. When the candidate is elected, the server moves the key back to the
			// candidate's own lease. Do not report that write as a change.
			moved := last.lease != before.lease && last.looksLike(before)
			if l := o.leader(e.KV, e.KV.ModRevision); !moved && !yield(Event{Leader: l, Revision: l.Revision}, nil) {
				return true, nil
			}
		}
	}
	return false, context.Cause(ctx)
}
