package clients

import (
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func TestScriptsPutWithADelayAPriorityAndADeduplicationID(t *testing.T) {
	slot.Parallel(t)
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
import { Client } from '../../../../sdk/node/muster.mjs'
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

	c := harness.Must[*sdk.Client](t)(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{h.memberURL}}))
	defer c.Close()
	for _, command := range [][]string{{"python3", "-c", python}, {"node", "--input-type=module", "--eval", node}} {
		name := command[0]
		if state := h.start(h.memberURL, command...).Wait(t, time.Minute); !state.Success() {
			t.Fatalf("%s ended with %v", name, state)
		}

		var ready []string
		for entry, err := range queue.New(c, name).Peek(t.Context()) {
			ready = append(ready, string(harness.Must[queue.Entry](t)(entry, err).Value))
		}
		if want := strings.Fields("high plain plain once low"); !slices.Equal(ready, want) {
			t.Errorf("%s: the ready items are %q, want %q", name, ready, want)
		}

		marker, _ := harness.Must[sdk.GetResult](t)(c.Get(t.Context(), name+"/marks/time/", sdk.WithPrefix())).First()
		lease, err := c.TimeToLive(t.Context(), marker.Lease, false)
		if err != nil || lease.Granted.Round(time.Minute) != time.Hour {
			t.Errorf("%s: the delay is %v, %v; want an hour", name, lease.Granted, err)
		}
	}
}

func TestScriptsWaitThroughAPauseAndFailItemsPermanently(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "python3", "node")
	h := newScriptHost(t)
	const python = `import muster
client = muster.Client()
class BadAddress(muster.PermanentError): pass
def handle(item):
    if item.value == b"bad":
        raise BadAddress("no such user")
    if item.attempt == 1:
        raise ValueError("try again")
    client.stop()
client.work("python3", handle)`
	const node = `import { Client, PermanentError } from '../../../../sdk/node/muster.mjs'
const client = new Client()
class BadAddress extends PermanentError {}
await client.work('node', async (item) => {
  if (String(item.value) === 'bad') throw new BadAddress('no such user')
  if (item.attempt === 1) throw new Error('try again')
  client.stop()
})`

	c := harness.Must[*sdk.Client](t)(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{h.memberURL}}))
	defer c.Close()
	ctl := func(args ...string) string {
		args = append([]string{"ctl", "--endpoints", h.memberURL}, args...)
		return string(harness.Must[[]byte](t)(exec.CommandContext(t.Context(), harness.Muster, args...).Output()))
	}
	for _, command := range [][]string{{"python3", "-c", python}, {"node", "--input-type=module", "--eval", node}} {
		name := command[0]
		path := "/v1/queues/" + name
		harness.WantText(t, h.send(http.MethodPut, path+"/pause?by=ann&reason=repairs"), `"by":"ann"`)
		harness.Must[[]string](t)(queue.New(c, name).Put(t.Context(),
			queue.Message{Value: []byte("bad"), Priority: 1}, queue.Message{Value: []byte("flaky")}))
		worker := h.start(h.agentURL, command...)
		h.await(path, `"ready":2,"working":0,"delayed":0,"dead":0,"consumers":1`, true)
		harness.WantText(t, ctl("queue", "list", name), " by ann: repairs\n")

		h.send(http.MethodDelete, path+"/pause")
		if state := worker.Wait(t, time.Minute); !state.Success() {
			t.Fatalf("%s ended with %v", name, state)
		}
		left := h.send(http.MethodGet, path+"/items")
		if strings.Count(left, `"state"`) != 1 {
			t.Errorf("%s has left %s, want one item", name, left)
		}
		harness.WantText(t, left, `"state":"dead"`, `"attempts":1`, "no such user")
	}

	for range 15 {
		h.send(http.MethodPut, "/v1/queues/flapping/pause")
		h.send(http.MethodDelete, "/v1/queues/flapping/pause")
	}
	h.send(http.MethodPut, "/v1/queues/last/pause")
	var history string
	cluster.Eventually(t, time.Minute, 50*time.Millisecond, "the history has the last pause", func() bool {
		history = ctl("history", "--kind", "change")
		return strings.Contains(history, "queue pause last")
	})
	harness.WantText(t, history, `queue pause node by="ann" reason="repairs"`)
	harness.WantText(t, history, "queue resume node")
	if n := strings.Count(history, "flapping"); n != 20 {
		t.Errorf("the history has %d events of a queue that is paused all the time, want 20", n)
	}
}
