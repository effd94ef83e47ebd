package waitqueue

import (
	"context"
	"slices"
	"sync"

	"github.com/musterhq/muster/internal/client/await"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// wait blocks until p's key is first in the queue. It waits for the deletion of the key directly
// ahead, and repeats that until no key is ahead.
func (p *Waiter) wait(ctx context.Context) error {
	for checkHead := p.cfg.Strict; ; checkHead = false {
		r, err := p.readAhead(ctx, checkHead)
		if err != nil {
			return err
		}
		if !r.Succeeded {
			return ErrGone
		}
		ahead, ok := r.Results[0].Get.First()
		if !ok {
			p.Header = r.Header
			return nil
		}
		if checkHead {
			head := r.Results[1].Get.KVs[0]
			if err := CheckLeased(head); err != nil {
				return err
			}
			if head.Key != ahead.Key {
				p.reportForeign(head.Key)
			}
		}
		if err := CheckLeased(ahead); err != nil && p.cfg.Strict {
			return err
		}
		p.reportForeign(ahead.Key)
		err = p.Block(ctx, func(ctx context.Context) error {
			return AwaitRelease(ctx, p.cfg.Session.Client(), ahead, r.Header.Revision)
		})
		if err != nil {
			return err
		}
		if p.parked() && p.cfg.WaitsFor == "" {
			if served, err := p.claimFront(ctx); served || err != nil {
				return err
			}
		}
	}
}

// readAhead reads the key directly ahead of p's and, if withHead is set, the first key in the queue.
// The transaction fails if p's key is gone.
//
// Values are omitted if possible, because every waiter would get a copy of the holder's. etcd omits
// the leases with them, so a key that seems to have no lease is read again in full.
func (p *Waiter) readAhead(ctx context.Context, withHead bool) (sdk.TxnResult, error) {
	known := p.ahead
	p.ahead = sdk.TxnResult{}
	if known.Succeeded && !slices.ContainsFunc(known.Results, lacksLease) {
		return known, nil
	}
	read := func(opts ...sdk.Option) (sdk.TxnResult, error) {
		ops := []sdk.Op{p.getFirst(sdk.Descending, append(opts, sdk.WithMaxCreateRev(p.Rev-1))...)}
		if withHead {
			ops = append(ops, p.getHead(opts...))
		}
		return p.Read(ctx, sdk.Txn{If: p.Guard(), Then: ops})
	}
	if p.onMuster() {
		r, err := read(sdk.WithKeysOnly())
		if err != nil || !slices.ContainsFunc(r.Results, lacksLease) {
			return r, err
		}
	}
	return read()
}

// onMuster reports whether the cluster is known not to be etcd.
func (p *Waiter) onMuster() bool { return p.cfg.Session.Client().History() != "" }

func lacksLease(r sdk.OpResult) bool {
	kv, found := r.Get.First()
	return found && kv.Lease == 0
}

func (p *Waiter) reportForeign(key string) {
	if p.cfg.Foreign != nil && await.IsForeign(p.cfg.Prefix, key) {
		p.cfg.Foreign(key)
	}
}

// AwaitRelease watches the blocking key kv for a deletion after the given revision. It returns nil
// when the key is deleted, or when a compaction may have hidden the deletion. Its errors name the
// key.
func AwaitRelease(ctx context.Context, c *sdk.Client, kv sdk.KV, after int64) error {
	if err := await.Event(ctx, c, kv.Key, after, nil, sdk.WithFilterPut()); err != nil {
		return &Blocked{Key: kv.Key, Err: err}
	}
	return nil
}

// AwaitDeletion waits until the key with the given create revision no longer exists, and then
// returns ErrGone. It waits through outages, and returns any other error only if it is permanent or
// ctx has ended.
func AwaitDeletion(ctx context.Context, c *sdk.Client, key string, created int64) error {
	for {
		r, err := outcome.Get(ctx, c, key, sdk.WithKeysOnly())
		if err != nil {
			return err
		}
		if kv, _ := r.First(); kv.CreateRevision != created {
			return ErrGone
		}
		deleted := false
		isDeletion := func(sdk.Event) bool { deleted = true; return true }
		if err := await.Event(ctx, c, key, r.Header.Revision, isDeletion, sdk.WithFilterPut()); err != nil {
			return err
		}
		if deleted {
			return ErrGone
		}
	}
}

// AwaitNamedEvent is like await.Event, but waits for any change of the key NAME or for a matching
// event under the prefix NAME/. It uses two watches, because a single range would include keys such
// as NAME-2 and would need permission for them.
func AwaitNamedEvent(ctx context.Context, c *sdk.Client, name string, after int64, matches func(sdk.Event) bool) error {
	ctx, cancel := context.WithCancel(ctx)
	var watches sync.WaitGroup
	defer watches.Wait()
	defer cancel()
	first := make(chan error, 2)
	watches.Go(func() { first <- await.Event(ctx, c, name, after, nil) })
	watches.Go(func() { first <- await.Event(ctx, c, name+"/", after, matches, sdk.WithPrefix()) })
	return <-first
}
