// Package watch, which may change in any release, fans committed events out to watchers.
//
// # Main types
//
// The applier, which applies writes to the store, passes each batch of events to Hub.Notify. A
// Stream holds one client connection's watchers and the queue of their pending responses. A reader
// receives those Responses with Stream.Next. A watcher is either
//
//   - synced: it is in the hub's index, and Notify appends its events to its stream's queue. All of
//     its events up to the hub's revision have been queued; or
//   - behind: it is not in the index. The goroutine that calls Next reads its past events (history)
//     from mvcc.View.Events in bounded batches. On reaching the hub's revision, it joins the index.
//
// A watcher starts out behind if it asks for a past revision, unless synced watchers of the same
// range show that it has missed nothing. It falls behind if its stream uses up
// Config.StreamBudget, or if Hub.Reset is called. See catchup.go for how it catches up.
//
// An event is encoded once, in the wire format of a WatchResponse, and all queues share the
// resulting Encoded. A second encoding with prev_kv is made only if some watcher asked for it.
//
// # Concurrency
//
// The package starts no goroutine and reads no clock. Poll advances a stream without waiting, so a
// simulator can drive the whole package. Hub and Stream methods may be called from any goroutine,
// with two exceptions. Only one goroutine at a time may call a stream's Next or Poll, and only the
// applier may call Notify and Reset.
//
// Lock order: Hub.closeTurn, Hub.mu, Stream.mu. Hub.mu guards the hub's revision and which watchers
// are in the index. Stream.mu guards the stream's queue and watcher table. No lock is held while
// history is read, during I/O or during a wait, so Notify never waits for a client.
//
// # Moving between synced and behind
//
// Invariant: for a watcher that is behind, exactly the events before revision watcher.next have
// been queued. For a synced watcher the boundary is the hub's revision, or the watcher's start
// revision while that is in the future.
//
// Falling behind: Notify, holding Hub.mu, finds that revision R does not fit in the stream's
// budget. It queues no event of R, sets watcher.next to R and removes the watcher from the index.
// It raises the hub's revision to at least R before it releases Hub.mu. Later Notify calls do not
// see the watcher, which reads their events from history instead.
//
// Catching up: the stream's goroutine loads the hub's revision T and then a view of the store. The
// applier publishes a view before it calls Notify, so the view has all events up to T. The
// goroutine queues those from watcher.next to T, and sets watcher.next to T+1. Then, holding
// Hub.mu, it compares the hub's revision with T. If they are equal, the watcher enters the index.
// Notify finds it there for every later event (no gap), and never repeats an event up to T (no
// duplicate). If they differ, the watcher stays behind, and the next round begins at T+1.
//
// # Invariants
//
//   - All events of one revision for one watcher are in one Response.
//   - A watcher's events are in revision order, without gap or repetition. None comes before the
//     watcher's start revision, before its Created response or after its Canceled response.
//   - A progress Response with revision R is queued after every event up to R and before every
//     later one, for each watcher that it applies to. It is created only if those watchers are all
//     synced and past their start revisions.
//   - Registration and progress use the hub's revision. They never use the view's revision, which
//     may include events that have not been passed to Notify yet.
//   - A stream's undelivered events stay within its budget, however slow its reader is. The one
//     exception is a single revision that exceeds the part of the budget meant for history. Admit
//     bounds the control responses (created, canceled and progress).
//   - Paused streams share one small budget, and history is read only after Stream.Memory has room
//     for it (memory.go).
//
// # Rejected requests
//
// A request is rejected for a negative start revision, an ID in use, an empty range, or exceeding
// Config.MaxWatchers. Its Response has ID -1 and is both Created and Canceled. A watcher whose
// start revision is compacted gets Created, and then Canceled with the revision to resume from.
package watch
