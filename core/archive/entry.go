package archive

import (
	"crypto/sha256"
	"encoding/binary"
)

// An Entry is a committed entry of the raft log.
type Entry struct {
	Index, Term uint64
	Type        uint8 // a raftpb.EntryType
	Data        []byte
	// Check, if not empty, holds the hash that a member's state had after the entry, encoded like
	// the body of a HashCheck command. It is not part of the log, and a segment stores only that of
	// its last entry.
	Check []byte
}

// A Digest identifies the contents and position of an entry.
type Digest [12]byte

// An Anchor identifies a history of a cluster by one of its entries. Every command carries a time
// in nanoseconds, so two histories that have the same non-empty entry agree up to that entry.
type Anchor struct {
	Index  uint64
	Digest Digest
}

// Anchor returns the anchor of e. It is part of the archive format.
func (e Entry) Anchor() Anchor {
	h := sha256.New()
	h.Write(append(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, e.Index), e.Term), e.Type))
	h.Write(e.Data)
	return Anchor{Index: e.Index, Digest: Digest(h.Sum(nil))}
}
