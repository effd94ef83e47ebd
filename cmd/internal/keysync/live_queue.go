package keysync

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/sdk"
)

// An item of package recipes/queue has two keys: items/ID, and its state under ready/, held/ or
// dead/. The state moves while consumers work, so a plan treats the two keys as one record.

const itemIDPattern = `[0-9a-f]{2}-[0-9a-f]{13}-[0-9a-f]{12,}`

var (
	itemID  = lazyregexp.New(`^` + itemIDPattern + `$`)
	itemKey = lazyregexp.New(
		`(?s)^(.*/)(items|ready|dead|held/work/[^/]+|held/time/([0-9a-f]+))/(?:[^/]*\+)?` + itemIDPattern + `$`)

	consumerKey = lazyregexp.New(`/(marks/time/[0-9a-f]+|marks/withdrawn/time/[0-9a-f]+/count|` +
		`keepers/[0-9a-f]+-[0-9a-f]{16}|` +
		`(marks|present|waiting)/work/[0-9a-f]+-[0-9a-f]{16}(-max-?\d+)?(/\??\d+)?)$`)
)

// isConsumerKey reports whether key is one of the leased keys that hold a queue's items or elect
// its dispatcher.
func isConsumerKey(key string) bool { return consumerKey.MatchString(key) }

// An item describes one key of a queue's item.
type item struct {
	queue, id string // queue ends in a slash
	isState   bool
	held      bool
	delay     int64 // the lease that ends the item's delay, or 0
}

func parseItemKey(key string) (item, bool) {
	id := key[strings.LastIndexAny(key, "/+")+1:]
	if !itemID.MatchString(id) { // this is much faster than itemKey
		return item{}, false
	}
	m := itemKey.FindStringSubmatch(key)
	if m == nil {
		return item{}, false
	}
	delay, _ := strconv.ParseInt(m[3], 16, 64) // 0 if there is none
	return item{queue: m[1], id: id, isState: m[2] != "items", held: strings.HasPrefix(m[2], "held/"), delay: delay}, true
}

// delayMarker returns the key that holds a delayed item until the change's lease ends, or "".
func (c *Change) delayMarker() string {
	if c.kind != itemState || c.lease == 0 {
		return ""
	}
	it, _ := parseItemKey(c.Key)
	return it.queue + "marks/time/" + strconv.FormatInt(c.lease, 16)
}

// makeReady makes the change restore its item as ready.
func (c *Change) makeReady() {
	it, _ := parseItemKey(c.Key)
	c.Key, c.lease = it.queue+"ready/"+it.id, 0
}

// pausedQueue returns the prefix of the queue that key pauses.
func pausedQueue(key string) (queue string, ok bool) {
	name, ok := strings.CutSuffix(key, "/"+keyspace.QueuePause)
	return name + "/", ok
}

func (k *protector) restoreQueues(ctx context.Context) error {
	for queue, pause := range k.pauses {
		if len(k.queues[queue]) == 0 {
			pause.skip = InUse
		}
	}
	for queue, changes := range k.queues {
		if err := k.restoreQueue(ctx, queue, changes); err != nil {
			return err
		}
	}
	return k.skipResumed(ctx)
}

// skipResumed drops the pauses that the history shows were ended on purpose. Resuming deletes one
// key, whereas deleting a queue deletes others in the same revision.
func (k *protector) skipResumed(ctx context.Context) error {
	isRestored := func(c *Change) bool { return c.skip == "" }
	if k.since == 0 || !slices.ContainsFunc(slices.Collect(maps.Values(k.pauses)), isRestored) {
		return nil
	}

	resumed := map[string]bool{} // by queue, as of the last deletion of its pause
	var lastKey string
	var lastRev int64
	_, err := k.eachDeletion(ctx, k.plan.Prefix, k.since, k.plan.Revision, func(key string, rev int64) {
		if queue, ok := pausedQueue(lastKey); ok && rev == lastRev {
			resumed[queue] = false
		}
		if queue, ok := pausedQueue(key); ok {
			resumed[queue] = rev != lastRev
		}
		lastKey, lastRev = key, rev
	})
	for queue, pause := range k.pauses {
		if resumed[queue] {
			pause.skip = InUse
		}
	}
	return err
}

// restoreQueue keeps the changes that bring back whole items which the queue lacks. A claimed item
// comes back as ready, because its consumer no longer knows of the claim.
//
// Whether a queue is paused is its current state. A pause therefore comes back only with the items
// that it held, and only if the queue has no others, as after its deletion.
func (k *protector) restoreQueue(ctx context.Context, queue string, changes []*Change) error {
	hasValue, hasState := map[string]bool{}, map[string]bool{}
	// The plan's prefix may cover only a part of the queue.
	err := k.scan(ctx, k.plan.Revision, []byte(queue+"dead/"), []byte(sdk.PrefixEnd(queue+"ready/")), func(kv *mvccpb.KeyValue) bool {
		if it, ok := parseItemKey(string(kv.Key)); ok && it.queue == queue && kv.Lease == 0 {
			hasState[it.id], hasValue[it.id] = hasState[it.id] || it.isState, hasValue[it.id] || !it.isState
		}
		return true
	})
	if err != nil {
		return err
	}
	hasItems := len(hasState) > 0

	for _, c := range changes {
		it, _ := parseItemKey(c.Key)
		if c.Action != Create || it.isState && hasState[it.id] {
			c.skip = InUse
			continue
		}
		if !it.isState {
			hasValue[it.id] = true
			continue
		}
		c.kind, c.lease = itemState, it.delay
		delayed, err := k.leases.isAlive(ctx, k.Cluster, it.delay)
		if err != nil {
			return err
		}
		if it.held && !delayed {
			c.makeReady()
		}
		if !strings.HasPrefix(c.Key, k.plan.Prefix) {
			c.skip = Partial
		}
		hasState[it.id] = c.skip == ""
	}
	for _, c := range changes {
		if it, _ := parseItemKey(c.Key); c.skip == "" && (!hasValue[it.id] || !hasState[it.id]) {
			c.skip = Partial
		}
	}

	getsItems := slices.ContainsFunc(changes, func(c *Change) bool { return c.skip == "" })
	if pause := k.pauses[queue]; pause != nil && (hasItems || !getsItems) {
		pause.skip = InUse
	}
	return nil
}
