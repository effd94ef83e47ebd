// Package muster is the index of Muster's Go packages, and has no code. Muster is a replicated
// key-value store with a service registry, DNS, locks, elections, queues and publish/subscribe.
//
// Open one client, and pass it to the package for your task:
//
//   - Connect, and read, write or watch keys: [github.com/musterhq/muster/sdk.Open]
//   - Run a function under a lock: [github.com/musterhq/muster/recipes/lock.Do]
//   - Keep one of many processes active: [github.com/musterhq/muster/recipes/election.Run]
//   - Process the items of a work queue: [github.com/musterhq/muster/recipes/queue.Work]
//   - Publish and subscribe: [github.com/musterhq/muster/recipes/topic.New]
//   - Register this program as a service: [github.com/musterhq/muster/discovery.Serve]
//   - Find a service's addresses: [github.com/musterhq/muster/discovery/balance.Lookup]
//   - Test against a real cluster: [github.com/musterhq/muster/sdk/mustertest.Start]
//
// The guide docs/guides/go.md sets up a module and lists the other recipes. The directory examples
// has complete programs, and cmd/muster is the server and its command-line client.
package muster
