package e2e

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func TestScriptsPutWithADelayAPriorityAndADeduplicationID(t *testing.T) {
	t.Parallel()
	prereq.Programs(t, "python3", "node")
	h := newScriptHost(t)
	const python = `import datetime, muster, uuid
client = muster.Client()
client.put("python3", "low", priority=-128)
assert client.put("python3", "plain") != client.put("python3", "plain")
assert client.put("python3", "once", dedup_id="a&b +\u00e9") == client.put("python3", "twice", dedup_id="a&b +\u00e9")
client.put("python3", "high", priority=127, dedup_id="a&c")
client.put("python3", "later", delay=3600.5)
client.put("soon", "x", delay=1e-7)
for id in 0, 1042, uuid.uuid4():
    first = client.put("ids", "x", dedup_id=id, delay=None, priority=None)
    assert first == client.put("ids", "x", dedup_id=str(id), delay=datetime.timedelta(minutes=1))
assert client.put("ids", "x", dedup_id=None) != client.put("ids", "x", dedup_id=None)
for name, value in ("delay", "soon"), ("dedup_id", object()), ("dedup_id", False):
    try:
        raise AssertionError(client.put("python3", "refused", **{name: value}))
    except TypeError as error:
        assert name + " must be" in str(error)
try:
    client.put("python3", "refused", priority=128)
except muster.Error as error:
    assert error.status == 400`
	const node = `import assert from 'node:assert'
import { Client } from '../../../sdk/node/muster.mjs'
const client = new Client()
await client.put('node', 'low', { priority: -128 })
assert.notEqual(await client.put('node', 'plain'), await client.put('node', 'plain'))
const dedupId = 'a&b +\u00e9'
assert.equal(await client.put('node', 'once', { dedupId }), await client.put('node', 'twice', { dedupId }))
await client.put('node', 'high', { priority: 127, dedupId: 'a&c' })
await client.put('node', 'later', { delay: 3600.5 })
await client.put('soon', 'x', { delay: 1e-7 })
for (const id of [0, 1042, 7n]) {
  const first = await client.put('node-ids', 'x', { dedupId: id, delay: null, priority: null })
  assert.equal(first, await client.put('node-ids', 'x', { dedupId: String(id), delay: '60' }))
}
await assert.rejects(client.put('node', 'refused', { delay: 'soon' }), /delay must be/)
await assert.rejects(client.put('node', 'refused', { dedupId: {} }), /dedupId must be/)
await assert.rejects(client.put('node', 'refused', { priority: 128 }), { status: 400 })`

	c := must[*sdk.Client](t)(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{h.memberURL}}))
	defer c.Close()
	for _, command := range [][]string{{"python3", "-c", python}, {"node", "--input-type=module", "--eval", node}} {
		name := command[0]
		if state := h.start(h.memberURL, command...).Wait(t, time.Minute); !state.Success() {
			t.Fatalf("%s ended with %v", name, state)
		}

		var ready []string
		for entry, err := range queue.New(c, name).Peek(t.Context()) {
			ready = append(ready, string(must[queue.Entry](t)(entry, err).Value))
		}
		if want := strings.Fields("high plain plain once low"); !slices.Equal(ready, want) {
			t.Errorf("%s: the ready items are %q, want %q", name, ready, want)
		}

		marker, _ := must[sdk.GetResult](t)(c.Get(t.Context(), name+"/marks/time/", sdk.WithPrefix())).First()
		lease, err := c.TimeToLive(t.Context(), marker.Lease, false)
		if err != nil || lease.Granted.Round(time.Minute) != time.Hour {
			t.Errorf("%s: the delay is %v, %v; want an hour", name, lease.Granted, err)
		}
	}
}
