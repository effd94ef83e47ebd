// Package wal, which may change in any release, stores the raft log on disk. It is the only place
// where a write must be durable before it is acknowledged.
//
// # Main types
//
//   - Log is an open log, from Create or Open. Append and Sync write to it, Reset restarts it after
//     a checkpoint is installed, and ReleaseBefore deletes old segments.
//   - Recovered holds the metadata, hard state and entries that Open read.
//   - Reader reads committed entries from the files of an open Log, in another goroutine.
//
// A Log has a dedicated directory of segment files named
//
//	<sequence>-<index before its first entry>.wal     (both 16 hex digits, so that names sort)
//
// # Format (version 1, little-endian)
//
// A segment is a 512-byte header followed by batches, each aligned to 8 bytes. The file is
// preallocated with zeros, to its full size or, on a nearly full disk, a smaller one (preallocate
// in segment.go). The header holds the format version, salt, node, cluster and sequence number, the
// position and hard state at which the segment starts, the end offset of its predecessor, and the
// preallocated size. Release 0.9.0 and earlier ignore that size, and write 0 in its place. In every
// format version, the last 4 bytes of the header are its checksum. A batch is
//
//	length u32 | payload CRC u32 | watermark u64 | kind u32 | header CRC u32 | payload
//
// Both checksums are CRC-32C, seeded with the salt and sequence number; the header CRC also covers
// the batch's offset. The watermark is an offset before which everything was durable when the batch
// was written. The payload is a list of records: hard states and entries. An entry with index i
// discards all earlier entries with index >= i.
//
// # Crash recovery
//
// A segment is renamed into the log only after both its initial contents and its predecessor have
// been synced. A crash can therefore damage only the last segment, and damage elsewhere yields
// ErrCorrupt. In the last segment, let X be the first offset without a valid batch. If any later
// batch has a watermark above X, the batch at X was durable, and Open returns ErrCorrupt with the
// file, offset and remedy (checkTail in open.go). Otherwise nothing from X on was acknowledged, and
// Open discards it as a torn tail. This includes valid batches after X, because unsynced pages may
// reach the disk in any order.
//
// A batch of records never extends its file, so no crash leaves a file that is smaller than its
// header says and ends at X or within that batch. Such a file was cut short, and yields ErrCorrupt.
// A segment is trimmed once its successor is durable, so the loss of the newest file looks the same.
// For a header without a size, see wasCut in open.go.
//
// Data above the newest watermark may exist only in the page cache, because a failed fdatasync
// marks pages clean. Open therefore never appends to an old file. It copies that data into a new
// segment with a new salt, which starts where the provably durable part ends, and syncs it. A small
// last segment is copied entirely and replaced by the rename, so that restarts do not accumulate
// files.
//
// Corruption of the last batch before a crash is indistinguishable from a torn tail, because
// nothing was written after it. A clean Close appends a marker with a final watermark.
// Recovered.Repaired reports any discarded tail.
//
// # Contract
//
// A Log is not safe for concurrent use. Append buffers data, and Sync stores the buffer with one
// write and one fdatasync. While batches are small, it now and then also writes zeros ahead of them
// (zero.go). The first failed write or sync is permanent: every later call returns ErrFailed, and
// the process should exit.
//
// Entries are contiguous, and the hard state is the last one appended. Every segment except the
// last is durable up to the offset in its successor's header.
//
// Append returns ErrOutOfOrder for entries that would leave a gap or precede the log's start. Open
// returns ErrVersion for another format version and ErrNotExist if there is no log. Create returns
// ErrExist if there is one.
package wal
