// Package keyspace describes Muster's own keys, which are below /muster/, and holds the rules that
// members apply to them. It is all that the core knows about the registry, Consul and the recipes.
//
// [Kinds] is the table of these keys, and docs/reference/keys.md is generated from it. Every other
// package takes its prefixes from here. The packages in this directory define the keys' values.
//
// There are four sets of rules:
//
//   - [Host] says what an enrolled agent may read and write.
//   - [Class] says which writes are admitted while the store or a prefix quota is full.
//   - [Implied] gives a user the records of Consul's sessions and locks.
//   - [WaiterLease] and [Mark] recognize the keys of clients that wait for a lock.
//
// Members apply the rules to the replicated log from feature level 3 on. Changing a rule, or a field
// of the table that a rule reads, changes the result of old log entries, and therefore needs a new
// feature level. The files in core/machine/testdata/keyrules freeze the results of each level, and
// core/spec states the rules independently.
package keyspace
