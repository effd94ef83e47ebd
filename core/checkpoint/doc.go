// Package checkpoint keeps the state at one log index as a file in bbolt's format, in etcd's bucket layout: the file is
// an etcd snapshot.
//
//   - Write streams buckets of ordered pairs to any io.Writer, without seeking.
//   - Reader reads any bbolt file that etcd made, packed or fragmented, and hands out the pairs of a bucket in key
//     order with bounded memory.
//   - Dir keeps the last checkpoints of a member: Save and Install make one durable before its name appears, Newest
//     finds the newest intact one.
//   - schema.go has the bucket names and revision keys that readers of a snapshot need.
//
// # The file
//
// Pages of 4096 bytes, little endian like bbolt's on the supported platforms:
//
//	0, 1   meta pages: both name the same tree; transactions 0 and 1
//	2      free list, empty: nothing is ever free in a file written in one go
//	3 ...  the buckets' leaf and branch pages in the order they fill up
//	last   the root bucket, which names the others
//	       then 32 bytes, the SHA-256 of all before, as etcd's snapshots carry
//
// A tree is built bottom-up: a full leaf is written and added to the open branch page above it, and a full branch page
// to its parent. The writer keeps only one open page per level in memory. The meta pages come first but name the last
// page, so the writer runs twice over its source: once only counting, once writing. Small buckets (up to a quarter
// page) lie inline in the root, as bbolt does it.
//
// # Contract
//
// The pairs of a bucket must come in strictly rising key order, equal in both passes, with keys of 1 to 32768 bytes.
// Slices handed out or taken in are valid only during the call. Write may run concurrently with anything that doesn't
// change its source. A Reader belongs to one goroutine. A Dir may be used from many; it holds no lock while it reads or
// writes files.
//
// Invariant: a file under a checkpoint's name was complete and synced before it got the name. Refused: nested buckets,
// files cut short, pages that lie outside the file or refer to each other, keys out of order (all ErrCorrupt).
package checkpoint
