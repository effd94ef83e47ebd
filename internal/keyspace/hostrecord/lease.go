package hostrecord

import "time"

// A Lease holds the part of a registrar's state that is needed to write the host record.
type Lease struct {
	ID       int64 // 0 if the registrar holds no lease
	Renewals int   // increases each time a lease is granted or renewed
	Failing  bool  // the lease's renewal is overdue, because calls to the cluster fail
	Draining bool  // the registrar is draining
	Copied   bool  // the machine may be a clone of a running host
	Addr     string
	Epoch    uint64 // the epoch of the registrar's instances
	History  string // the cluster's history ID when the lease was granted
	// NodeChanges increases each time a node check is set or changes its status.
	NodeChanges int64
	// FormerNode is set if the host's previous process had another node name. FormerID is the lease
	// of that process.
	FormerNode string
	FormerID   int64
	// Revisions holds the revisions of the host's keys, as reported by the last renewal.
	Revisions Revisions
}

// Revisions holds the modification revisions of a host's keys. A revision is 0 if the key is
// missing, and -1 if the agent may not read it.
type Revisions struct {
	Known           bool // false if the member does not report revisions
	Record, Address int64
}

// MissedRenewal reports whether a registrar's lease has used up half of its TTL, given the remaining
// time in whole seconds. A running registrar renews its lease after a third.
func MissedRenewal(remaining, ttl time.Duration) bool { return remaining+time.Second <= ttl/2 }
