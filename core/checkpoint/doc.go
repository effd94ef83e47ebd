// Package checkpoint, which may change in any release, stores the state at one log index as a bbolt
// file with etcd's bucket layout, so that the file is a valid etcd snapshot. The bbolt library is
// not used, because it needs a real file and writes four times more slowly. Checkpoints also go to
// sockets and to the simulator's disk.
//
//   - Write streams buckets of ordered pairs to any io.Writer, without seeking.
//   - Reader reads any bbolt file from etcd, packed or fragmented, and yields the pairs of a bucket
//     in key order with bounded memory.
//   - Dir retains a member's latest checkpoints. Save and Install make a file durable before its
//     name appears, and Newest finds the newest intact one.
//   - schema.go has the bucket names and revision keys that readers of a snapshot need.
//
// # File format
//
// The file consists of 4096-byte pages and is little-endian, like bbolt on the supported platforms:
//
//	0, 1   meta pages for transactions 0 and 1; both point to the same tree
//	2      free list, always empty because the file is written once
//	3 ...  the buckets' leaf and branch pages, in the order in which they fill up
//	last   the root bucket, which lists the others
//	       then the SHA-256 of all preceding bytes, as in etcd's snapshots
//
// A tree is built bottom-up: a full leaf is written and added to the open branch page above it, and
// a full branch page to its parent. The writer keeps only one open page per level in memory. The
// meta pages come first but point to the last page, so the writer makes two passes over its source:
// one to count and one to write. As in bbolt, buckets of up to a quarter page are stored inline in
// the root.
//
// # Contract
//
// The pairs of a bucket must be in strictly ascending key order and equal in both passes, with keys
// of 1 to 32768 bytes. Slices passed in either direction are valid only during the call. The source
// must not change during Write. A Reader is not safe for concurrent use. A Dir is safe for
// concurrent use, and holds no lock while it reads or writes files.
//
// A file with a checkpoint's name was complete and synced before it got that name. Reader returns
// ErrCorrupt for nested buckets, truncated files, page references that are out of range or cyclic,
// and keys out of order.
package checkpoint
