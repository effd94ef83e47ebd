// Package core has no code. Its directory holds the replicated key-value store: raft, the log, the
// state machine, watches, access control and etcd's APIs. Package server assembles them.
// All of these packages may change in any release.
//
// Code belongs here if every member needs it to store and serve keys. The core imports no client
// library, and does not know the formats of the registry's records or of the recipes.
package core
