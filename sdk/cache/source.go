package cache

import (
	"context"
	"iter"

	"github.com/musterhq/muster/internal/base/option"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/sdk"
)

// A Source supplies a feed with keys and events. By default a feed reads from Config.Client.
type Source interface {
	// List calls fn for every key at one revision, in key order, and returns that revision. If it
	// fails, fn may have been called for some of the keys.
	List(ctx context.Context, fn func(sdk.KV)) (int64, error)
	// Watch yields the events in order, starting at revision rev. It also yields a progress batch
	// for each value that it receives from the "ask" channel. It must resume after a lost
	// connection. The sequence ends with an error, which is sdk.ErrCompacted if rev has been
	// compacted.
	Watch(ctx context.Context, rev int64, ask <-chan struct{}) iter.Seq2[sdk.WatchBatch, error]
	// Revision returns the store's current revision with a linearizable read.
	Revision(ctx context.Context) (int64, error)
}

type clientSource struct {
	client *sdk.Client
	prefix string
	single bool // whether the prefix field names one exact key instead of a range

	serializable bool            // whether List reads without a quorum
	onBeat       func(rev int64) // see clientinfo.RequestOptions; may be nil
}

// get reads one page of a listing.
func (s clientSource) get(ctx context.Context, key string, opts ...sdk.Option) (sdk.GetResult, error) {
	if s.serializable {
		opts = append(opts, sdk.WithSerializable())
	}
	return s.client.Get(ctx, key, opts...)
}

func (s clientSource) options(opts ...sdk.Option) []sdk.Option {
	if s.single {
		return opts
	}
	return append(opts, sdk.WithPrefix())
}

func (s clientSource) Watch(ctx context.Context, rev int64, ask <-chan struct{}) iter.Seq2[sdk.WatchBatch, error] {
	beats := option.Internal[sdk.Option](clientinfo.RequestOptions{OnBeat: s.onBeat})
	return s.client.Watch(ctx, s.prefix,
		s.options(sdk.WithRev(rev), sdk.WithProgressNotify(),
			sdk.WithProgressOn(ask), sdk.WithRequireLeader(), beats)...)
}

func (s clientSource) Revision(ctx context.Context) (int64, error) {
	r, err := s.client.Get(ctx, s.prefix, s.options(sdk.WithLimit(1), sdk.WithKeysOnly())...)
	return r.Header.Revision, err
}
