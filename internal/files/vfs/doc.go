// Package vfs is the file system interface for all of Muster's durable state.
//
// The log, the checkpoints and the data directory's lock use FS and File, so the same code runs on
// three implementations:
//
//   - OS uses the operating system's files.
//   - Mem is an in-memory file system whose Crash method simulates a power cut. Only contents
//     synced by File.Sync and names synced by FS.SyncDir are certain to survive. Depending on the
//     crash mode, whole or partial 512-byte sectors of unsynced data survive too.
//   - Fault wraps another FS to count operations and to fail, shorten, stall or corrupt them.
//
// # Durability contract
//
// A write is durable once a later Sync of the same file has returned nil. Creating, renaming or
// removing a name is durable once a later SyncDir of its directory has returned nil; syncing the
// file is not enough. A rename within one directory is atomic: after a crash, either the old or the
// new name exists. After a failed Sync the state of the data is unknown, so the Sync must not be
// retried.
//
// # Concurrency
//
// An FS is safe for concurrent use. A File is not, except for ReadAt.
package vfs
