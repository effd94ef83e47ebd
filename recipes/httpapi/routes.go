package httpapi

import (
	"context"
	"math"
	"net/http"
	"strings"
	"time"

	"github.com/musterhq/muster/recipes/queue"
)

// route is one API operation. Both the server and the OpenAPI document are built from the routes.
type route struct {
	method, path string
	id, summary  string
	query        []*param
	body         string // describes the request body; empty if there is none
	request      any    // a value of the JSON request's type; nil if the body is not JSON
	response     any    // a value of the JSON response's type; nil if there is none
	empty        string // describes the 204 response
	events       string // describes the event stream; empty if the route never waits or streams
	serve        func(*call, context.Context) error
}

func (r *route) describeParams() string {
	if len(r.query) == 0 {
		return "the route accepts no query parameters"
	}
	var names []string
	for _, p := range r.query {
		names = append(names, p.name)
	}
	return "the route accepts the query parameters " + strings.Join(names, ", ")
}

const (
	day  = int64(24 * time.Hour)
	year = 365 * day
)

var (
	ttl = &param{
		name: "ttl", doc: "How long the resource stays held without a renewal, such as 30 or 30s. The default is 30 seconds.",
		kind: duration, minimum: int64(time.Second), maximum: day, fallback: int64(30 * time.Second),
	}
	heartbeat = &param{
		name: "heartbeat", kind: boolean,
		doc: "Open the event stream while the request waits, and send heartbeats. Only the `acquired` event, not status 200, then means a grant. " +
			"If the wait fails, the `ended` event has the HTTP status in its field `status`. Requires the header Accept: text/event-stream.",
	}
	wait    = &param{name: "wait", doc: "The maximum time to wait; 0 means do not wait. By default there is no limit.", kind: duration, maximum: day, fallback: -1}
	lease   = &param{name: "lease", doc: "The lease ID that was returned when the resource was acquired.", kind: leaseID, required: true}
	limit   = &param{name: "limit", doc: "The total number of permits. The first client must specify it.", kind: number, minimum: 1, maximum: 1 << 20}
	permits = &param{name: "permits", doc: "The number of permits to acquire; 1 by default.", kind: number, minimum: 1, maximum: 1 << 20, fallback: 1}

	priority    = &param{name: "priority", doc: "Items with a higher priority are delivered first.", kind: number, minimum: math.MinInt8, maximum: math.MaxInt8}
	delay       = &param{name: "delay", doc: "The time until the item can be claimed.", kind: duration, maximum: year}
	dedupID     = &param{name: "dedup_id", doc: "A deduplication ID. The item is not added if one with the same ID was added in the last five minutes."}
	maxDepth    = &param{name: "max_depth", doc: "The request fails with status 429 if the queue already has this many items.", kind: number, maximum: math.MaxInt32}
	reason      = &param{name: "reason", doc: "Why the item failed, in at most 1,024 bytes. A dead letter keeps it."}
	maxAttempts = &param{
		name: "max_attempts", doc: "The number of attempts after which an item becomes a dead letter; 0 means no limit. The default is 10 for a claim; a nack uses the limit of its claim.",
		kind: number, maximum: math.MaxInt32, fallback: queue.DefaultMaxAttempts,
	}
	nackDelay = &param{
		name: "delay", kind: duration, maximum: year,
		doc: "The time until the item can be claimed again. " +
			"The default is 0 after the first attempt, and then 2 s, doubling up to 5 minutes.",
	}
	permanent = &param{name: "permanent", kind: boolean, doc: "Make the item a dead letter at once."}

	itemState   = &param{name: "state", doc: "List only the ready, delayed, claimed or dead items. The default is all."}
	pauseAuthor = &param{name: "by", doc: "The author, in at most 256 bytes. The default is the client's address."}
	pauseReason = &param{name: "reason", doc: "Why the queue is paused, in at most 1,024 bytes."}

	pageLimit = &param{name: "limit", doc: "The maximum number of items in the response; 50 by default.", kind: number, minimum: 1, maximum: 1000, fallback: 50}
	after     = &param{name: "after", doc: "List only the items whose ID sorts after this one."}

	maxCount = &param{name: "max_count", doc: "The maximum number of messages to keep.", kind: number, maximum: 1 << 50}
	maxBytes = &param{name: "max_bytes", doc: "The maximum total size of the messages to keep, in bytes.", kind: number, maximum: 1 << 50}
	maxAge   = &param{name: "max_age", doc: "How long to keep this message.", kind: duration, maximum: year}
	from     = &param{name: "from", doc: "Where to start: now (the default), oldest, or the id of the last event seen. The header Last-Event-ID overrides it."}

	cursor = &param{
		name: "cursor",
		doc: "Start after the position that was saved under this name, or else with the oldest message. " +
			"It cannot be used with from. The header Last-Event-ID overrides it.",
	}
	handled = &param{name: "id", doc: "The id of the last message or gap event that was handled.", required: true}

	failedEvent   = &param{name: "id", doc: "The id of the event whose handling has failed.", required: true}
	failedGap     = &param{name: "gap", doc: "Whether that event is a gap.", kind: boolean}
	failureReason = &param{name: "reason", doc: "The error, in at most 1,024 bytes.", required: true}

	skipSeq = &param{
		name: "seq", kind: number, maximum: 1 << 53, required: true,
		doc: "The cursor's next message, or the one whose failure is recorded; 0 selects the latter. " +
			"Nothing changes if the cursor has passed it.",
	}
	seekTo   = &param{name: "to", doc: "The number of the cursor's next message, or end.", required: true}
	trimKeep = &param{name: "keep", doc: "How many messages to keep.", kind: number, maximum: 1 << 50, required: true}
)

func routes() []route {
	const (
		get, post, put, remove       = http.MethodGet, http.MethodPost, http.MethodPut, http.MethodDelete
		locks, semaphores, elections = "/v1/locks/{name}", "/v1/semaphores/{name}", "/v1/elections/{name}"
		queues, item, topics         = "/v1/queues/{name}", "/v1/queues/{name}/items/{id}", "/v1/topics/{name}"

		done      = "Done."
		holding   = "The resource is held while the connection is open. The data of the `acquired` event is the JSON response. The `ended` event reports why the resource was lost."
		observing = "The `holder` and `vacant` events report the current state, and then each change."
	)
	taking, held := []*param{ttl, heartbeat, wait}, []*param{lease}
	return []route{
		{method: post, path: locks, id: "acquireLock", summary: "Acquire a lock", query: taking, response: hold{}, events: holding, serve: (*call).lock},
		{method: post, path: locks + "/renew", id: "renewLock", summary: "Renew a lock", query: held, response: hold{}, serve: (*call).renew},
		{method: remove, path: locks, id: "releaseLock", summary: "Release a lock", query: held, empty: done, serve: (*call).release},
		{method: get, path: locks, id: "findLockHolder", summary: "Get a lock's holder", response: holder{}, events: observing, serve: (*call).observe},

		{
			method: post, path: semaphores, id: "acquirePermits", summary: "Acquire permits of a semaphore",
			query: []*param{limit, permits, ttl, heartbeat, wait}, response: hold{}, events: holding, serve: (*call).acquirePermits,
		},
		{method: post, path: semaphores + "/renew", id: "renewPermits", summary: "Renew permits", query: held, response: hold{}, serve: (*call).renew},
		{method: remove, path: semaphores, id: "releasePermits", summary: "Release permits", query: held, empty: done, serve: (*call).release},

		{
			method: post, path: elections, id: "campaign", summary: "Wait to become the leader",
			query: taking, body: "The value that is published to observers of the election.", response: hold{}, events: holding, serve: (*call).lock,
		},
		{method: post, path: elections + "/renew", id: "renewLeadership", summary: "Renew a leadership", query: held, response: hold{}, serve: (*call).renew},
		{method: put, path: elections, id: "proclaim", summary: "Change the leader's value", query: held, body: "The value.", empty: done, serve: (*call).proclaim},
		{method: remove, path: elections, id: "resign", summary: "Resign as the leader", query: held, empty: done, serve: (*call).release},
		{method: get, path: elections, id: "findLeader", summary: "Get the leader", response: holder{}, events: observing, serve: (*call).observe},

		{method: get, path: queues, id: "countItems", summary: "Count a queue's items", response: queueStats{}, serve: (*call).stats},
		{
			method: post, path: queues + "/items", id: "putItem", summary: "Put an item into a queue",
			query: []*param{priority, delay, dedupID, maxDepth}, body: "The item.", response: queuedItem{}, serve: (*call).put,
		},
		{
			method: post, path: queues + "/claim", id: "claimItem", summary: "Claim the next item",
			query: []*param{ttl, heartbeat, wait, maxAttempts}, response: claimedItem{}, empty: "No item became available before the wait time elapsed.", events: holding, serve: (*call).claim,
		},
		{method: post, path: item + "/renew", id: "renewItem", summary: "Renew a claim", query: held, response: hold{}, serve: (*call).renewItem},
		{method: post, path: item + "/ack", id: "ackItem", summary: "Acknowledge a processed item and remove it", query: held, empty: done, serve: (*call).ack},
		{
			method: post, path: item + "/nack", id: "nackItem", summary: "Requeue an item",
			query: []*param{lease, nackDelay, reason, permanent, maxAttempts}, empty: done, serve: (*call).nack,
		},
		{
			method: get, path: queues + "/items", id: "listItems", summary: "List a queue's items, in any state",
			query: []*param{itemState, pageLimit, after}, response: listedItems{}, serve: (*call).listItems,
		},
		{
			method: post, path: item + "/cancel", id: "cancelItem", summary: "Delete an item that is not claimed",
			response: itemChange{}, serve: (*call).cancelItem,
		},
		{
			method: post, path: item + "/expedite", id: "expediteItem", summary: "Make a delayed item due now",
			response: itemChange{}, serve: (*call).expediteItem,
		},
		{
			method: put, path: queues + "/pause", id: "pauseQueue", summary: "Stop delivering a queue's items",
			query: []*param{pauseAuthor, pauseReason}, response: queuePause{}, serve: (*call).pause,
		},
		{
			method: remove, path: queues + "/pause", id: "resumeQueue", summary: "End a queue's pause",
			empty: done, serve: (*call).resume,
		},
		{
			method: get, path: queues + "/dead", id: "listDeadLetters", summary: "List a queue's dead letters",
			query: []*param{pageLimit, after}, response: deadLetters{}, serve: (*call).listDead,
		},
		{
			method: post, path: queues + "/dead/retry", id: "retryDeadLetters", summary: "Return dead letters to the queue, and reset their attempts",
			body: "The dead letters to retry.", request: retryRequest{}, response: retryResult{}, serve: (*call).retryDead,
		},

		{
			method: post, path: topics, id: "publish", summary: "Publish a message",
			query: []*param{maxCount, maxBytes, maxAge}, body: "The message.", response: topicMessage{}, serve: (*call).publish,
		},
		{
			method: get, path: topics, id: "subscribe", summary: "Subscribe to a topic", query: []*param{from, cursor},
			events: "The `subscribed` event comes first. The data of `message` and `gap` events is a TopicMessage.", serve: (*call).subscribe,
		},
		{
			method: put, path: topics + "/cursors/{cursor}", id: "saveCursor", summary: "Save a subscriber's position",
			query: []*param{handled}, response: ignoredSave{}, empty: done, serve: (*call).saveCursor,
		},
		{
			method: post, path: topics + "/cursors/{cursor}/failure", id: "reportFailure",
			summary: "Record that a subscriber has failed to handle a message",
			query:   []*param{failedEvent, failureReason, failedGap}, empty: done, serve: (*call).reportFailure,
		},
		{
			method: post, path: topics + "/cursors/{cursor}/skip", id: "skipMessage",
			summary: "Move a cursor past the message that blocks it",
			query:   []*param{skipSeq}, response: cursorMove{}, serve: (*call).skipMessage,
		},
		{
			method: post, path: topics + "/cursors/{cursor}/seek", id: "seekCursor",
			summary: "Move a cursor to a message, or to the end",
			query:   []*param{seekTo}, response: cursorMove{}, serve: (*call).seekCursor,
		},
		{
			method: post, path: topics + "/trim", id: "trimTopic",
			summary: "Delete the oldest messages, and move the cursors that are behind them",
			query:   []*param{trimKeep}, response: trimResult{}, serve: (*call).trim,
		},
	}
}
