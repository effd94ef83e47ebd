package cache

import (
	"context"
	"iter"

	"github.com/musterhq/muster/sdk"
)

// Source is what a feed needs of the store. Config.Client makes one; tests script their own.
type Source interface {
	// List calls fn for every key, in key order, all as of one revision, which it returns. After an error fn may have been
	// called for a part.
	List(ctx context.Context, fn func(sdk.KV)) (int64, error)
	// Watch yields what happens from revision rev on, in order, resuming by itself after a loss of connection, and how far it
	// is when ask yields. It ends with an error, sdk.ErrCompacted if the history from rev on is gone.
	Watch(ctx context.Context, rev int64, ask <-chan struct{}) iter.Seq2[sdk.WatchBatch, error]
	// Revision asks a quorum for the store's present revision: a sign of life.
	Revision(ctx context.Context) (int64, error)
}

// clientSource reads all keys that begin with prefix.
type clientSource struct {
	client *sdk.Client
	prefix string
	single bool // only the key that equals prefix
}

// options returns opts and the option that selects the source's keys.
func (s clientSource) options(opts ...sdk.Option) []sdk.Option {
	if s.single {
		return opts
	}
	return append(opts, sdk.WithPrefix())
}

// page is how many keys are asked for at once: small enough for any message limit, large enough that a hundred
// thousand keys take fifty calls.
const page = 2000

func (s clientSource) List(ctx context.Context, fn func(sdk.KV)) (int64, error) {
	r, err := s.client.Get(ctx, s.prefix, s.options(sdk.WithLimit(page))...)
	if err != nil {
		return 0, err
	}
	rev := r.Header.Revision
	for {
		for _, kv := range r.KVs {
			fn(kv)
		}
		if !r.More || len(r.KVs) == 0 {
			return rev, nil
		}
		next := r.KVs[len(r.KVs)-1].Key + "\x00"
		if r, err = s.client.Get(ctx, next, sdk.WithRange(sdk.PrefixEnd(s.prefix)), sdk.WithLimit(page), sdk.WithRev(rev)); err != nil {
			return 0, err
		}
	}
}

func (s clientSource) Watch(ctx context.Context, rev int64, ask <-chan struct{}) iter.Seq2[sdk.WatchBatch, error] {
	return s.client.Watch(ctx, s.prefix,
		s.options(sdk.WithRev(rev), sdk.WithProgressNotify(), sdk.WithProgressOn(ask), sdk.WithRequireLeader())...)
}

func (s clientSource) Revision(ctx context.Context) (int64, error) {
	r, err := s.client.Get(ctx, s.prefix, s.options(sdk.WithLimit(1), sdk.WithKeysOnly())...)
	return r.Header.Revision, err
}
