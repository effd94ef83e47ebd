// Package cachefile reads and writes on-disk caches of store keys, for programs that start while
// the store is unreachable. A [Copy] consists of a base file and a journal of later changes.
//
// # The base file
//
//	{"copy":1,"prefix":"/muster/v1/","revision":4711,"time":"2026-12-01T09:30:00Z","keys":2}
//	<length><mvccpb.KeyValue> <length><mvccpb.KeyValue>
//	<SHA-256 of the preceding bytes>
//
// The first line is the [Head], possibly padded with spaces, and the keys follow in order. Values
// are stored verbatim, so new fields in them need no new file version. A base that differs in any
// way from what was written is rejected entirely.
//
// The head describes the base alone, so a base that has lost its journal still has its true age.
//
// # The journal
//
// A [Journal] holds checksummed records, whose content is up to its user. Each record of a Copy
// holds a revision, the time at which that revision was current, and the changes since the previous
// record in key order:
//
//	<key length><body length><key><body>
//
// The body is empty for a deletion. Since the base and every record are sorted, they can be merged
// with memory for one key per record.
//
// A torn tail of the journal is ignored, which leaves an earlier revision with its own time. Other
// damage makes the whole copy unusable.
//
// A catalog that follows only some topics has another kind of base file, a [TopicsBase], and a
// journal of its own entries. A [Monitor] moves unusable files of either kind aside, and reports
// them and failed writes.
//
// Functions may be called concurrently for different files.
package cachefile
