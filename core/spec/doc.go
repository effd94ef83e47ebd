// Package spec is the executable specification: what a cluster promises to do with keys, transactions, leases, prefix
// quotas and watches, written so plainly that one can see it is right. It is deliberately naive: it uses maps and slices, and
// replays the whole history to read an old revision.
//
// core/simtest plays the committed log on it and compares every reply, and core/machine's randomised tests compare it
// with the real machine. Apply, Clone, Equal and Hash also make it a sequential model for porcupine; this package's
// tests show how.
//
// The main type is State; New gives the empty one.
//
// Requests, responses and errors are etcd's own (etcdserverpb, rpctypes). Response headers carry the revision only, as
// nested ones do on the wire. Requests are checked as a server checks them; messages given to a State or returned by
// one must not be modified.
//
// # Concurrency
//
// A State is a plain value for one goroutine. Clone makes an independent one.
//
// # Left out
//
// Time (Expire names the leases whose time is up), the cluster's quota, auth, members, and etcd's freedom in the order
// of equal sort keys: here they stay in key order.
package spec
