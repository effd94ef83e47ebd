// Package cache keeps a prefix of the store in memory: read it as often as you like, without a request.
//
//	c, err := cache.Open(ctx, cache.Config{Client: client, Prefix: "app/config/"})
//	if err != nil {
//		return err
//	}
//	defer c.Close()
//	if _, err := c.Wait(ctx, 0); err != nil { // a wrong password, for example
//		return err
//	}
//	for view := range c.Views(ctx) { // as it is, then each time it has changed
//		limit, _ := view.Get("app/config/limit")
//		…
//	}
//
// # Types
//
//   - [Cache] holds the copy. [Cache.View] is it as it is now, [Cache.Wait] as of a revision at least: pass that of your own
//     write to read it back. [Cache.Staleness] tells how old its news may be.
//   - [View] is the prefix at one revision. It never changes, so what is read from it fits together.
//   - [Value] is one key decoded into a type, for configuration that is reloaded while the program
//     runs. It keeps the last valid value.
//   - [Feed] and [Mirror] are what a Cache is made of, for those who keep the same keys in another shape: the service
//     catalog stands on them.
//
// # How it works
//
// The prefix is listed in pages at one revision, and watched from the next one on. A watch that breaks is resumed by the client; what is
// known stays readable meanwhile, and Staleness grows. If the history that the watch needs has been compacted, or the store
// has a new history after a restore or a new bootstrap, the prefix is listed anew. So it is when the
// watch stops advancing although the store does.
//
// # Without the store
//
// With [Config.File] the copy is on disk as well: written when keys have changed, every few seconds at most, and at the end. A program that
// starts while the store is out of reach begins with it, and Staleness says how old that is. The first listing replaces all of it, whatever
// its revision.
//
// # Invariants
//
// Views fall on revision boundaries: what one transaction wrote appears together. Their revision rises, except after the
// store itself was restored or replaced: see [View.History]. A file is used as it was written, or not at all.
//
// # Concurrency
//
// One goroutine owns the copy, a second receives the watch, a third asks the store for a sign of life, a fourth writes the file; Close awaits them. All
// methods may be called by any number of goroutines.
package cache
