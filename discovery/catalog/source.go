package catalog

import (
	"context"
	"fmt"
	"iter"

	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// The defaults of Config.
//
// Deprecated: Use the constants in sdk/cache.
const (
	DefaultPingInterval = cache.DefaultPingInterval
	DefaultMinBackoff   = cache.DefaultMinBackoff
	DefaultMaxBackoff   = cache.DefaultMaxBackoff
)

// Source provides the registry's keys but does not support watch progress requests.
//
// Deprecated: Implement cache.Source instead.
type Source interface {
	// List calls fn for every key under /muster/v1/, in key order and at one revision, which it
	// returns. On error, fn may have been called for some of the keys.
	List(ctx context.Context, fn func(sdk.KV)) (int64, error)
	// Watch yields the changes under /muster/v1/ from revision rev on, in order, and resumes
	// automatically after a lost connection. It ends with an error, which is sdk.ErrCompacted if
	// rev has been compacted.
	Watch(ctx context.Context, rev int64) iter.Seq2[sdk.WatchBatch, error]
	// Revision returns the store's current revision, confirmed by a quorum. The catalog uses it to
	// check that the store is reachable.
	Revision(ctx context.Context) (int64, error)
}

// legacySource adapts a Source to cache.Source. It ignores progress requests.
type legacySource struct{ Source }

func (s legacySource) Watch(ctx context.Context, rev int64, _ <-chan struct{}) iter.Seq2[sdk.WatchBatch, error] {
	return s.Source.Watch(ctx, rev)
}

// toCacheSource converts Config.Source to a cache.Source. It returns nil for nil.
func toCacheSource(source any) (cache.Source, error) {
	switch s := source.(type) {
	case nil:
		return nil, nil //nolint:nilnil // the feed then uses the client
	case cache.Source:
		return s, nil
	case Source:
		return legacySource{s}, nil
	default:
		return nil, fmt.Errorf("catalog: Config.Source is a %T, which lacks the Watch method of cache.Source", source)
	}
}
