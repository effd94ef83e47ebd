package template

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/musterhq/muster/sdk"
)

// A span is one key. If prefix is set, it is all keys that begin with that key, and if end is set,
// all keys from that key up to end.
type span struct {
	key    string
	end    string
	prefix bool
}

// keys caches and watches a template's keys, all at one revision. A change to any key invalidates
// the whole cache.
type keys struct {
	client *sdk.Client
	notify func()

	// pinned is the revision at which an empty cache is filled, or 0 for the latest.
	pinned int64

	rev      int64
	history  string // the history ID that rev belongs to
	read     map[span][]sdk.KV
	cancels  []context.CancelFunc
	watching sync.WaitGroup
	outdated atomic.Bool
	refused  sync.Map // for each span whose watch the cluster refuses, the error
}

// begin starts a rendering.
func (k *keys) begin() {
	if k.outdated.Load() || otherHistory(k.history, k.client.History()) {
		k.reset()
	}
}

func (k *keys) reset() {
	for _, cancel := range k.cancels {
		cancel()
	}
	k.watching.Wait()
	k.rev, k.history, k.read, k.cancels = 0, "", nil, nil
	k.outdated.Store(false)
}

// errReadAgain is returned when a rendering that uses cached keys needs a key that is not cached.
// The rendering then restarts with an empty cache. The key cannot be read at the cache's revision,
// which may be very old by now.
var errReadAgain = errors.New("keys must be read again")

func (k *keys) get(ctx context.Context, s span) ([]sdk.KV, error) {
	at := func(rev int64) []sdk.Option {
		switch {
		case s.prefix:
			return []sdk.Option{sdk.WithRev(rev), sdk.WithPrefix()}
		case s.end != "":
			return []sdk.Option{sdk.WithRev(rev), sdk.WithRange(s.end)}
		}
		return []sdk.Option{sdk.WithRev(rev)}
	}
	res, err := k.client.Get(ctx, s.key, at(cmp.Or(k.rev, k.pinned))...)
	if errors.Is(err, sdk.ErrPermissionDenied) || errors.Is(err, sdk.ErrUnauthenticated) {
		return nil, fmt.Errorf("the agent's user may not read %q: %w; grant read permission with 'muster ctl role grant-permission'; "+
			"an enrolled agent gets the role from 'muster ctl host-group grant GROUP --role ROLE', or outside a group from 'muster ctl token create --for agent --name NODE --role ROLE'", s.key, err)
	}
	if err != nil {
		return nil, unknownError(fmt.Sprintf("key %q can't be read: %v", s.key, err))
	}
	if k.rev == 0 {
		k.rev, k.history, k.read = cmp.Or(k.pinned, res.Header.Revision), k.client.History(), map[span][]sdk.KV{}
	}
	ctx, cancel := context.WithCancel(ctx)
	k.read[s], k.cancels = res.KVs, append(k.cancels, cancel)
	changes := k.client.Watch(ctx, s.key, append(at(k.rev+1), sdk.WithRequireLeader(), sdk.WithCreatedNotify())...)
	k.watching.Go(func() {
		// Keep reporting changes after the first one, so that the worker can wait for a pause in
		// the changes.
		for batch, err := range changes {
			if errors.Is(err, sdk.ErrWatchCanceled) {
				k.refused.Store(s, err)
			} else if batch.Created {
				if _, was := k.refused.LoadAndDelete(s); was {
					k.notify()
				}
			}
			if ctx.Err() == nil && (err != nil || len(batch.Events) > 0) {
				k.outdated.Store(true)
				k.notify()
			}
		}
	})
	return res.KVs, nil
}

func (p *pass) get(s span) ([]sdk.KV, error) {
	if kvs, ok := p.keys[s]; ok {
		return kvs, nil
	}
	kvs, held := p.w.keys.read[s]
	last, known := p.w.state.keys[s]
	if !held && known && p.w.cfg.Catalog.Staleness() > 0 && p.w.mayFollowChecks(p.snap) {
		kvs = last
		p.noteStale("the cluster is unreachable; the output file keeps the last known value of %q", s.key)
	} else if !held {
		if p.heldKeys {
			return nil, errReadAgain
		}
		var err error
		if kvs, err = p.w.keys.get(p.ctx, s); err != nil {
			if !known || !errors.Is(err, sdk.ErrPermissionDenied) {
				return nil, err
			}
			kvs = last
			p.noteStale("%v; the output file keeps the last known value", err)
		}
	}
	if err, refused := p.w.keys.refused.Load(s); refused {
		p.noteStale("changes of key %q arrive late: %v", s.key, err)
	}
	p.keys[s] = kvs
	return kvs, nil
}
