package dispatch

import (
	"errors"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/sdk"
)

// batchLen is the number of requests at which a transaction is full. Each request needs up to two
// operations and two conditions, and by default a member allows 128 of each in a transaction.
const batchLen = 60

// batch is one transaction and the calls that it serves. The keys that it writes are documented in
// package recipes/queue. If any condition fails, all calls are declined.
type batch struct {
	prefix string
	calls  []*call
	txn    sdk.Txn
	count  bool // whether the transaction also counts the ready items and the waiter keys
	waits  bool // whether it serves a Wait request
}

// item adds a Put request to the batch. It adds the part that all Put requests have in common: a
// condition that the item does not exist yet, and a write of the item's key under items/.
func (b *batch) item(put *call) {
	key := b.prefix + "items/" + put.ID
	b.calls = append(b.calls, put)
	b.txn.If = append(b.txn.If, sdk.CmpCreate(key, "=", 0))
	b.txn.Then = append(b.txn.Then, sdk.OpPut(key, nil))
}

// consumer adds a Wait request to the batch. It adds the part that all Wait requests have in
// common: the conditions on the consumer's lease marker key, and that the queue is not paused.
func (b *batch) consumer(wait *call) {
	if !b.waits {
		b.waits = true
		b.txn.If = append(b.txn.If, sdk.CmpCreate(b.prefix+keyspace.QueuePause, "=", 0))
	}
	b.calls = append(b.calls, wait)
	marker := b.prefix + "marks/" + wait.Owner
	b.txn.If = append(b.txn.If, sdk.CmpCreate(marker, "=", wait.Rev), sdk.CmpMod(marker, "<", wait.Seen+1))
}

func (b *batch) put(c *call) {
	b.item(c)
	b.txn.Then = append(b.txn.Then, sdk.OpPut(b.prefix+"ready/"+c.ID, c.Value))
}

func (b *batch) addWaiter(c *call) {
	b.consumer(c)
	b.txn.Then = append(b.txn.Then, sdk.OpPut(b.prefix+"waiting/"+c.Owner+"/"+c.ID, nil, sdk.WithLease(c.Lease)))
}

// pair matches a Put request with a Wait request. It writes the new item as already claimed by the
// waiting consumer.
func (b *batch) pair(put, wait *call) {
	b.item(put)
	b.consumer(wait)
	copy(put.Value, claimedOnce)
	wait.item = put
	b.txn.Then = append(b.txn.Then, sdk.OpPut(b.prefix+"held/"+wait.Owner+"/="+wait.ID+"+"+put.ID, put.Value))
}

func (b *batch) ack(c *call) {
	claim := b.prefix + "held/" + c.Owner
	b.calls = append(b.calls, c)
	b.txn.If = append(b.txn.If, sdk.CmpMod(claim, "=", c.Rev))
	b.txn.Then = append(b.txn.Then, sdk.OpDelete(claim), sdk.OpDelete(b.prefix+"items/"+c.ID))
}

// commit runs the batch's transaction and answers its calls. If b.count is set and the transaction
// succeeds, commit returns the numbers of ready items and waiter keys. Otherwise it returns zeros.
func (b *batch) commit(store *sdk.Client) (c counts) {
	writes := len(b.txn.Then)
	if b.count {
		for _, folder := range []string{"ready/", "waiting/"} {
			b.txn.Then = append(b.txn.Then, sdk.OpGet(b.prefix+folder, sdk.WithPrefix(), sdk.WithCountOnly()))
		}
	}
	r, err := store.Txn(b.calls[0].peer.detached, b.txn)
	result := declined
	switch {
	case errors.Is(err, sdk.ErrUnknownOutcome):
		result = unknown
	case err != nil && !errors.Is(err, sdk.ErrLeaseNotFound):
		result = refused
	case err == nil && r.Succeeded:
		result = executed
		if b.count {
			c = counts{r.Results[writes].Get.Count, r.Results[writes+1].Get.Count, r.Header.Revision, time.Now()}
		}
	}
	for _, call := range b.calls {
		res := Result{Rev: r.Header.Revision}
		if result == executed && call.item != nil {
			res.ID, res.Value = call.item.ID, call.item.Value
		}
		call.answer(result, res)
	}
	return c
}
