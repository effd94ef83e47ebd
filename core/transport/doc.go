// Package transport, which may change in any release, carries bytes between the members of a
// cluster. Only members connect to a peer port, so it uses plain frames over TCP where etcd uses
// HTTP.
//
// # Main types
//
//   - [Transport] is a member's end of all peer connections. [Open] starts it, SetPeers names the
//     peers, Send and SendSnapshot send.
//   - [Handler] receives messages; core/node implements it as peerHandler.
//   - [Metrics] count the bytes sent and received, and the messages lost.
//   - [FetchInfo], [DialURL] and [DialTLS] are for a member that has no Transport yet.
//
// # Connections
//
// Each member dials every other member's advertised peer URL and keeps one one-way stream open to
// it. Replies travel on the other member's stream. A checkpoint uses a separate connection, so it
// does not delay heartbeats.
//
// On Linux, a stream whose bytes stay unacknowledged for two seconds is closed and dialled again,
// so members reconnect within seconds after a partition of any length. An unreachable peer is
// redialled after 50 ms, backing off to five times a second, or to once a second if the peer
// refuses. A peer that has dialled this member is redialled at once.
//
// A peer is gone if no stream from it is open and a new connection has failed. The kernel causes both
// at once when the peer's process ends (Handler.Gone).
//
// Config.Outdated replaces a working stream, as a CA rotation must. The peer reads the old stream
// to its end, and new frames wait in the queue, so the peer never counts as unreachable.
//
// # Protocol
//
// A connection starts with a hello: magic, protocol version, kind, cluster id, sender, receiver,
// the sender's URLs, CRC32C. The other side answers with one status byte and, on a refusal, the
// reason as text. Frames follow: length, CRC32C, payload. An unknown protocol version, a foreign
// cluster or a wrong receiver is rejected with a specific error. A connection without a hello is
// closed and logged as "rejected connection on peer endpoint".
//
// A third kind of connection asks for the member list (FetchInfo), from which a joining member
// learns its own id and the cluster's. Another kind carries one query between members about state
// that is not replicated (Transport.Query).
//
// # Membership changes
//
// A member accepts up to 16 unknown senders, and replies to the URLs in their hellos. Otherwise a
// member that was down while others were replaced could never catch up from a leader it does not
// know. For the same reason a peer is also dialled at the URLs from its last few hellos, and a
// member whose URLs change sends a new hello on a separate connection.
//
// A removed member that connects is told that it was removed (ErrRemoved, Handler.ReportRemoved).
// Messages already queued for a removed peer are still sent, because they may tell it the same.
//
// # Contract
//
// Send never blocks. Each peer has a queue bounded in bytes; a message that does not fit is dropped
// and reported through Handler.Unreachable, which raft tolerates. The transport's goroutines call
// the Handler, with each stream's frames in order. Open starts the goroutines; Close stops them and
// waits.
//
// Invariant: a frame is delivered whole and unaltered or not at all, and after the frames sent
// before it on the same stream. Any frame may be lost.
//
// # Rejected connections
//
// The transport rejects peers whose certificate is not valid for their URL (Config.VerifyPeer),
// frames over 65 MiB, more than 1024 accepted connections, and hellos from another cluster, for
// another member or from a removed member.
package transport
