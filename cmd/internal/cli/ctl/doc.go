// Package ctl implements "muster ctl", the command-line client for a running cluster. It has the
// commands, flags, output formats and exit codes of etcdctl 3.7, and can replace it.
//
// # Main types
//
// [Command] and [Etcdctl] build the command tree. A command produces a result, which is
// printed in one format: simple, fields, json, protobuf or table. An invocation holds the streams,
// flags and client of one run.
//
// In interactive use, Muster's own lists are aligned columns instead of the simple format; see
// invocation.listed. Scripts may parse the simple format even on a terminal, so it never changes.
//
// # Deliberate differences from etcdctl
//
//   - A flag overrides its environment variable, where etcdctl reports a conflict.
//   - Extra arguments and unsupported output formats are rejected before any request is sent.
//   - Every request is limited by --command-timeout; a command that makes many may take longer.
//   - The first line of an error matches etcdctl. A second line suggests a remedy.
//   - endpoint --cluster and endpoint health do not wait for a quorum.
//   - move-leader skips members that do not respond.
//   - lock and elect revoke their lease on exit.
//   - The command run by lock inherits standard input and does not outlive the lock.
//   - Lease commands with -w protobuf write the whole message, not only its header.
//   - Malformed member URLs are reported with the server's error text.
//   - snapshot save reports its progress.
//
// User-supplied text such as names and reasons is printed on one line, with non-printing characters
// escaped as \x1b or \u202e. Keys and values are written as raw bytes, as in etcdctl, except on a
// terminal. There they are escaped too, but values keep their line breaks.
//
// # Concurrency
//
// A command tree runs once. The package has no global state.
package ctl
