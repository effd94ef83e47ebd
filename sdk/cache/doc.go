// Package cache keeps a prefix of the store in memory, so that reads need no request.
//
//	c, err := cache.Open(ctx, cache.Config{Client: client, Prefix: "app/config/"})
//	if err != nil {
//		return err
//	}
//	defer c.Close()
//	if _, err := c.Wait(ctx, 0); err != nil { // a wrong password, for example
//		return err
//	}
//	for view := range c.Views(ctx) { // the current view, then one after each change
//		limit, _ := view.Get("app/config/limit")
//		…
//	}
//
// # Types
//
//   - [Cache] holds the keys. [Cache.View] returns the latest view, [Cache.Wait] waits for a
//     revision, and [Cache.Staleness] reports how old the data may be.
//   - [View] is an immutable, consistent snapshot of the prefix at one revision.
//   - [Value] is one key decoded into a type, for configuration that is reloaded while the program
//     runs. It keeps the last valid value.
//   - [Feed] and [Mirror] are the parts of a Cache, with which Muster's own programs keep keys in
//     other data structures. They may change in any release.
//
// # How it works
//
// The cache lists the prefix at one revision and watches it from the next. While a broken watch is
// being resumed, the data stays readable and Staleness grows. The cache lists the prefix again if
// the watch's revision has been compacted, if the cluster was restored or replaced, or if the watch
// stalls while the store advances.
//
// A Muster member confirms every five seconds that the watch is current, so an idle cache sends no
// reads. With etcd and proxies, the cache reads the store's revision instead.
//
// # Starting without the store
//
// A new cache that has received nothing after three seconds makes a serializable read, unless
// [Config.NoStaleStart] is set. A member serves that without a quorum, and an agent from its copy of
// --etcd-prefixes. Staleness and Err report the outage until the first listing replaces that data. Only
// an agent reports the age of its data; otherwise Staleness counts from Open.
//
// With [Config.File], the cache is also saved to disk. Changes are appended to a journal every few
// seconds and merged into the file when the journal is large or old. A program that starts while
// the store is unreachable uses the saved data, and Staleness reports its age. The first listing
// replaces that data, regardless of its revision.
//
// If the store still has the file's history ID, that listing downloads only the keys that differ,
// even if the store was compacted in the meantime. So does the listing after a compacted watch.
// A digest from the member proves that the result equals the store. If the digest differs, or the
// endpoint returns none, all keys are downloaded.
//
// # Invariants
//
// The writes of one transaction appear in a view together. The revision of views increases unless
// the store is restored or replaced; see [View.History]. A damaged file is never used in part.
//
// # Concurrency
//
// All methods are safe for concurrent use. Background goroutines apply changes, receive the watch,
// ping the store and write the file. Close waits for them.
package cache
