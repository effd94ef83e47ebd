// Package keysync brings the keys under a prefix to a wanted state. It implements undo, export and
// import for both the command line and the console, and copies and moves keys ([Cluster.Copy]).
//
// The wanted state is an earlier revision ([Cluster.At]), a state replayed from a backup
// ([FromView]) or a file ([Parse]). [Cluster.PlanUndo] and [Cluster.PlanImport] compare it with the
// cluster and return a [Plan]. [Plan.Preview] describes the plan, and [Cluster.Apply] executes it.
// Every request has the caller's permissions.
//
// # Guarantees
//
// Each state is read at one revision. Each write is conditional on the key's modification revision,
// so Apply stops at the first key that changed after it was read. A plan that needs several
// transactions is not atomic, but planning and applying again is always safe. A plan that
// confirms an earlier one leaves alone the keys that have changed since; see [Options].
//
// A key that a Consul session holds now is left alone, and so is one that would come back without
// the session that should delete it.
//
// A key that is leased in either state is left alone, unless it is missing and its lease is only a
// deadline, like that of a drain. The contents of a v2 directory with a TTL count as leased, unless
// the directory has a TTL in both states. Consul's flags are read and written together with their
// key.
//
// Live records are the keys that the recipes and Muster's programs maintain, such as a queue's
// items, a topic's log and a host's record. A plan brings back a live record that is missing, and
// may raise a sequence number, but it changes or deletes no other. A program that writes such a
// record before Apply does wins, and Apply continues.
//
// A value can be so close to the request size limit that no condition fits in the same request.
// Such a key is checked before and after an unconditional write, and a version that the write
// replaced by accident is put back.
//
// # File format
//
// An export is UTF-8 text with one entry for each key:
//
//	muster-export 1
//	prefix "/shop/"
//	# revision 42
//
//	"/shop/limit" = "5"
//	"/shop/rules" = `{"sale": true}`
//	"/shop/settings.yaml" =
//	  | port: 8080
//	  | debug: false
//	  "a line that needs escapes\r\n"
//	end
//
// Strings are quoted as in Go. A value may be split into indented parts, which are concatenated. A
// part is a quoted string, or "| " and a line of text, which includes its newline. A key with
// Consul flags is written as KEY flags N = VALUE. Blank lines and lines that begin with # are
// ignored. The last line shows that the file is complete. The file's own line endings are not part
// of any value.
//
// This format keeps every byte and diffs by line, whereas JSON and YAML would need base64 for
// unusual bytes. It has no checksum, so that it can be edited.
package keysync
