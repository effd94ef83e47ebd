package node

import "github.com/musterhq/muster/core/wal"

// ReadLog returns a reader of the log that starts at the index first. It is safe for concurrent
// use. Raft delivers only durable entries for applying, so the index of any view may be passed to
// the reader as the committed index.
func (m *Member) ReadLog(first uint64) *wal.Reader { return m.log.NewReader(first) }
