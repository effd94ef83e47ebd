// Package interval finds the key ranges that contain a key or overlap a range, without scanning all
// ranges. The watch hub uses it for every event, and transaction validation uses it for every put.
//
// # Types
//
// A Range is a set of consecutive keys in the order of bytes.Compare: one key (Point), a half-open
// range (Span), or all keys from a key on (From). Of builds a Range from etcd's key and range_end.
// A Tree maps ranges to values. The same range may be inserted many times, and each insertion has
// its own Handle.
//
// # Implementation
//
// A Tree is an AVL tree ordered by begin, end and insertion order. Each node stores the greatest
// end in its subtree, so that a query takes O(log n + hits) time. The visiting order is
// deterministic.
//
// # Concurrency
//
// Queries may run concurrently with each other, but not with Insert or Delete. A callback must not
// modify the tree that it is visiting.
//
// # Invariants
//
// The heights of siblings differ by at most one, and the end that each node stores is the greatest
// in its subtree. Tests check both after every step of random sequences of operations.
//
// # Edge cases
//
// An empty Range (begin >= end) never matches, but may be inserted and deleted. Delete returns
// false for a handle that was already deleted or belongs to another tree.
package interval
