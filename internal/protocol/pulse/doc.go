// Package pulse lets members tell clients what they would otherwise poll for. It extends two of
// etcd's streams. A client opts in with metadata, and the member answers in a protobuf field that
// etcd does not define. etcd and proxies ignore the metadata, so every user of this package must be
// able to poll. It must not if the answers are merely late; see [Tracker.Silence].
//
// # Beats and notices
//
// A Watch stream that has the metadata [Key] receives two more kinds of responses. Both carry a
// [Stamp], which has the versions of the cluster's users, CAs and members.
//
//   - A beat is a progress response for the whole stream. The member sends one every [Interval],
//     after a quorum has confirmed that the member is current. If the connection also has a stream
//     of package follow, the beat travels with that stream's heartbeat.
//   - A notice carries only a stamp. The member sends one first, and another soon after each
//     change of the stamp. A change of the users is reported before any event that follows it.
//
// Each client has one [Tracker], which combines what its streams have received.
//
// # Audits
//
// A renewal that has the metadata [AuditKey] is answered with an [Audit], a summary of the lease's
// keys. The client reads the keys only if the summary differs from what it expects. An agent keeps
// the stream for its next renewals, which halves their cost.
//
// # Compatibility
//
// The value of [Key] and the first value of [AuditKey] are the protocol's [Version]. A member
// ignores versions that it does not know, and a client ignores fields that it does not know.
package pulse
