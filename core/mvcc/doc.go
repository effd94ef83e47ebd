// Package mvcc, which may change in any release, is the in-memory, multi-version key-value store.
// It holds every version of every key since the last compaction.
//
// # A worked example
//
// The table shows the history of one key. ←n is the link to the previous version, and † marks a
// tombstone.
//
//	revision  operation      entry (sequence number: key, create, version)   index item of "k"
//	2         put k=a        1: k create 2 version 1                          1
//	3         put k=b        2: k create 2 version 2  ←1                      2
//	3 (same)  put j=x        3: j create 3 version 1                          2
//	4         delete k       4: k †                   ←2                      4†
//	5         put k=c        5: k create 5 version 1  ←4                      5
//
// A read of k at revision 3 starts at entry 5 and follows the links through entry 4 to entry 2,
// which has revision 3 and the value "b". A read at revision 4 stops at the tombstone and finds no
// key. A watcher that starts at revision 3 reads entries 2, 3, 4 and 5.
//
//	Compact(3)   frees entry 1. Entry 2 stays, because reads at revision 3 return it.
//	Compact(4)   frees entry 2. The tombstone stays, because a watcher may start at revision 4.
//	Compact(5)   frees entry 4. The link of entry 5 now dangles, which means "no such key".
//
// Without the put at revision 5, Compact(5) would also have removed k from the index.
//
// # Types
//
// A Store is the write side: it begins transactions (Tx), compacts, and publishes Views. A View is
// an immutable state for readers. A Record is one version in wire format. A Loader builds a Store
// from the output of View.Dump or from an etcd snapshot.
//
// # Concurrency
//
// Store, Tx and Loader are not safe for concurrent use. Any number of goroutines may use a View,
// and readers and the writer never block each other. Records and Events alias memory that is never
// modified; the garbage collector frees it after the last reference is dropped.
//
// # Invariants
//
//   - Entries are ordered by revision and sub-revision. Sequence numbers increase in the same order
//     and are never reused.
//   - An index item points to its key's newest version, which is always present. A key without
//     versions has no item.
//   - Memory reachable from a View is never modified. Chunks grow only at the end, and nodes of an
//     older epoch are copied before they are changed. The one exception is a cache in inner nodes,
//     which readers fill atomically.
//   - Reads, hashes, dumps and quota charges depend only on transactions and calls to Compact,
//     never on CompactStep or on a round trip through Dump and Loader.
//   - Once CompactStep reports that no work remains, the chunks take at most twice the size of the
//     live entries, plus two chunks.
//
// # Errors
//
// The package rejects compacted and future revisions (ErrCompacted, ErrFutureRev), unknown sort
// options (ErrUnsupported) and invalid stored data (ErrCorrupt). There is no rollback, so the
// caller must check for empty keys, sizes, leases and quotas before it writes.
//
// DESIGN.md explains the design.
package mvcc
