package httpapi

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

const (
	maxProducers = 256
	// producerIdleTime is longer than the time for which puts can share a lease.
	producerIdleTime = time.Minute
)

// producers caches a Queue for each caller's puts, so that they share transactions, and the leases
// of their delays and dedup IDs. Callers share neither, because their permissions may differ.
type producers struct {
	client *sdk.Client

	mu     sync.Mutex
	queues *simplelru.LRU[producerKey, *producer]
}

type producerKey struct {
	caller   any
	name     string
	maxDepth int
}

type producer struct {
	queue *queue.Queue
	idle  *time.Timer // removes the producer
}

func newProducers(client *sdk.Client) *producers {
	queues, _ := simplelru.NewLRU(maxProducers, func(_ producerKey, p *producer) { p.idle.Stop() })
	return &producers{client: client, queues: queues}
}

// get returns the Queue with which the caller in ctx puts items.
func (ps *producers) get(ctx context.Context, name string, maxDepth int) *queue.Queue {
	caller, ok := clientinfo.Caller(ctx, ps.client.Conn())
	key := producerKey{caller, name, maxDepth}
	if !ok {
		return ps.newQueue(key)
	}

	ps.mu.Lock()
	defer ps.mu.Unlock()
	p, ok := ps.queues.Get(key)
	if ok {
		p.idle.Reset(producerIdleTime)
	} else {
		p = &producer{queue: ps.newQueue(key), idle: time.AfterFunc(producerIdleTime, func() { ps.remove(key) })}
		ps.queues.Add(key, p)
	}
	return p.queue
}

// newQueue returns a Queue that reads the store's revision before each put, which either option
// makes it do. A client's previous put may have gone to another server, and with a remembered
// revision the new item could overtake it.
func (ps *producers) newQueue(key producerKey) *queue.Queue {
	if key.maxDepth > 0 {
		return queue.New(ps.client, key.name, queue.WithMaxDepth(key.maxDepth))
	}
	return queue.New(ps.client, key.name, queue.WithStrictOrder())
}

func (ps *producers) remove(key producerKey) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.queues.Remove(key)
}

func (ps *producers) clear() {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.queues.Purge()
}
