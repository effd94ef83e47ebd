// Package membership, which may change in any release, holds the cluster's member list and the
// rules for changing it.
//
// A Member is one node. It has a 64-bit ID and peer URLs, may be a learner, and publishes its name
// and client URLs once it runs. A Set is the replicated list of members, together with the IDs of
// all removed members. A Change is a requested change as stored in the log.
//
// IDs are derived as in etcd, from the SHA-1 of the sorted peer URLs, the cluster token and, for a
// member added later, the time. A cluster started with the same flags therefore gets the same IDs
// as in etcd.
//
// # Concurrency
//
// A Set is not safe for concurrent use. The slices that it returns may be shared freely, because
// every change replaces them instead of modifying them.
//
// # Invariants
//
//   - Members are sorted by ID. IDs are unique and never 0.
//   - A removed ID is never reused.
//   - No two members share a peer URL.
//   - No change adds a learner beyond the limit (see SetMaxLearners) or removes the last voter.
//
// # Errors
//
// Check returns the same errors as etcd, in the same order. The replicated state does not record
// which members are healthy, so ReadyToAdd, ReadyToRemove and ReadyToPromote check only that enough
// members have started.
package membership
