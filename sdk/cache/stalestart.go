package cache

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/sdk"
)

const (
	// staleStartDelay is how long a feed waits for current data. It outlasts a normal election.
	staleStartDelay = 3 * time.Second
	// staleReadTimeout allows for a large prefix, and for passing over a frozen member.
	staleReadTimeout = 10 * time.Second
)

var errStaleStart = fmt.Errorf("%w: the data was read without a quorum, and may be outdated", sdk.ErrUnavailable)

// beginStaleStart loads stale data into m if the first listing is late. Until endStaleStart has been
// called, nothing else may use m.
func (f *Feed) beginStaleStart(ctx context.Context, m Mirror) {
	source, isClient := f.cfg.Source.(clientSource)
	if _, ok := m.(Rememberer); !ok || !isClient || f.cfg.NoStaleStart || f.remembered {
		return
	}

	ctx, cancel := context.WithCancel(ctx)
	var loading sync.WaitGroup
	f.mustList = true
	f.stopStaleStart = func() {
		cancel()
		loading.Wait()
	}
	loading.Go(func() {
		backoff := retry.Jittered(time.Second, DefaultMaxBackoff)
		for delay := staleStartDelay - time.Since(f.began); retry.Sleep(ctx, delay); delay = backoff.Next() {
			err := f.loadStale(ctx, source, m)
			if err == nil {
				return
			}
			f.cfg.Logger.Debug("cannot start with stale data", "prefix", f.cfg.Prefix, "error", err)
		}
	})
}

func (f *Feed) endStaleStart() {
	if f.stopStaleStart != nil {
		f.stopStaleStart()
		f.stopStaleStart = nil
	}
}

func (f *Feed) loadStale(ctx context.Context, source clientSource, m Mirror) error {
	r, age, err := source.readStale(ctx)
	if err != nil {
		return err
	}
	if age > f.cfg.MaxAge {
		return fmt.Errorf("the agent's copy is %v old", age)
	}

	f.mu.Lock()
	age = max(age, time.Since(f.mu.confirmed))
	if f.mu.feedErr == nil {
		f.mu.feedErr = errStaleStart
	}
	f.mu.Unlock()
	f.cfg.Logger.Warn("the cluster does not answer; starting with stale data", "prefix", f.cfg.Prefix, "age", age)

	m.Begin(true)
	for _, kv := range r.GetKvs() {
		m.Apply(sdk.Event{Type: sdk.Put, KV: kvFrom(kv)})
	}
	f.remember(m, f.binding.Current().Identity, r.GetHeader().GetRevision(), time.Now().Add(-age))
	return nil
}

// readStale reads all keys without a quorum. It uses one request, because an agent has no past revision
// from which to serve further pages. The age is 0 unless an agent has reported it.
func (s clientSource) readStale(ctx context.Context) (r *pb.RangeResponse, age time.Duration, err error) {
	req := &pb.RangeRequest{Key: []byte(s.prefix), Serializable: true}
	if !s.single {
		req.RangeEnd = []byte(sdk.PrefixEnd(s.prefix))
	}
	if s.prefix == "" {
		req.Key = []byte{0}
	}

	ctx, cancel := context.WithTimeout(ctx, staleReadTimeout)
	defer cancel()
	var header metadata.MD
	r, err = pb.NewKVClient(s.client.Conn()).Range(ctx, req, grpc.Header(&header))
	for _, value := range header.Get(relayed.AgeKey) {
		seconds, _ := strconv.Atoi(value)
		age = time.Duration(seconds) * time.Second
	}
	return r, age, err
}
