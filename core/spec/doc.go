// Package spec, which may change in any release, is the executable specification of keys,
// transactions, sequences, leases, prefix quotas and watches. It is deliberately naive, so that it
// is easy to verify by reading: it uses maps and slices, and replays the whole history to read an
// old revision.
//
// core/simtest replays the committed log on it and compares every reply, and core/machine's
// randomized tests compare it with the real machine. Apply, Clone, Equal and Hash also make it a
// sequential model for porcupine; this package's tests show how.
//
// The main type is State, and New returns an empty one. Enrollment separately specifies the
// enrolled identities, their tokens and the CAs, and Writes what becomes of a write that a member
// sends more than once.
//
// Requests, responses and errors are etcd's types (etcdserverpb, rpctypes). Response headers carry
// only the revision, as nested headers do on the wire. Requests are validated as a server validates
// them. Messages passed to or returned by a State must not be modified. Sequences, which etcd does
// not have, use this package's own types.
//
// # Concurrency
//
// A State is not safe for concurrent use. Clone returns an independent copy.
//
// # Omissions
//
// The specification does not model time (the caller passes expired leases to Expire), the cluster's
// quota, members or auth, except for the rule that confines enrolled agents (see [State.HostMay]).
// etcd leaves the order of equal sort keys unspecified; here they stay in key order.
package spec
