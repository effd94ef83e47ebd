// Package archive, which may change in any release, defines the format of continuous backups, and
// decides what to restore and what to delete. It does no I/O: package vault stores the objects, and
// package replay applies them.
//
// # Layout
//
// An archive is a folder or a prefix in a bucket. It holds timelines. A timeline is a part of a
// cluster's raft log whose continuity was proved entry by entry, stored in segments, together with
// bases, which are ordinary snapshots. A chain is a base and the segments up to the next base.
//
//	archive.json
//	TIMELINE/base/INDEX-REVISION-TIME.db.gz[.age]
//	TIMELINE/log/FIRST-LAST-REVISION-TIME-DIGEST.gz[.age]
//	TIMELINE/pruned/FIRST-LAST
//	verified/TIMELINE-BASEINDEX-LASTINDEX-TIME.ok
//	verified/TIMELINE-BASEINDEX-LASTINDEX-TIME.failed
//
// The manifest archive.json is {"version":1,"id":"RANDOM"}. Readers refuse a version that they do
// not know, and ignore unknown fields and objects.
//
// TIMELINE consists of its start time (20060102T150405Z), the two halves of the cluster's history
// ID and a random number, the last three in hexadecimal, joined by hyphens. Indexes have 20 decimal
// digits, so names sort in log order. TIME has the form 20060102T150405.000000000Z. For a base or a
// segment it is the running maximum of the commands' times, which never decreases although clocks
// do. The REVISION of a segment is a lower bound, because only a replay reveals what a command did.
// DIGEST is that of the last entry's [Anchor], in hexadecimal.
//
// Objects never change, and the listing is the catalog (see [NewCatalog]). A writer therefore needs
// neither a private key nor local state. It resumes a timeline if a member's log holds the entry
// that the last segment names, and otherwise starts a new one. Two writers may store overlapping
// segments, which must agree; see [Joiner].
//
// # Contents
//
// A base or segment is a gzip stream of two members, encrypted with age if its name ends in .age.
// The first member holds the data. The second is empty, and its comment is the object's name
// without .age, which exposes an object that was renamed or copied over another. Standard tools
// ignore it, so a base can be recovered without Muster:
//
//	age -d -i KEY BASE.db.gz.age | gunzip > snapshot.db
//
// The data of a segment is as follows. Numbers are unsigned varints, as in encoding/binary.
//
//	"muster-log\n"
//	version (1)
//	index of the first entry
//	number of entries
//	for each entry: term, type (one byte), length, data
//	length, and the hash of a member's state after the last entry (see [Entry.Check]); 0 if unknown
//
// The last entry is never empty, because an empty entry does not identify a history.
//
// After a clock was ahead, the times in the names stand still until the clocks catch up, which may
// take years. The commands keep their own timestamps, so a search for a time also reads those.
//
// A successful verification leaves a marker for each chain, which later reveals the loss of its
// base or segments. A failed one holds its reason as text. The other markers are empty.
//
// # Retention
//
// [Catalog.Prune] removes whole chains. It first writes a [Pruned] marker, which tells expired
// objects from lost ones. A marker hides nothing: whatever is still stored can be restored.
//
// # Security
//
// Encryption keeps the contents secret and detects accidental damage. It does not authenticate the
// writer: anyone who can write to the storage and knows a recipient's public key can replace or add
// objects, and anyone who can delete can remove the newest ones without trace. An archive is not a
// tamper-proof record. Names, sizes, the manifest and markers are not encrypted, so they reveal
// when and how much the cluster wrote.
package archive
