// Package follow defines the gRPC method musterpb.Registry/Follow, over which a catalog follows
// parts of the registry, and a low-level client for it. Package internal/app/member/hub serves it.
//
// The client subscribes to topics. A [Topic] is a set of records, each of which has a [Key]. The
// member answers each subscription with one [Update] whose Mode is [Complete], [Unchanged] or
// [Denied], and then sends a [Delta] whenever the topic changes. The answer is at least as recent
// as a linearizable read that began when the member received the subscription. A stream never goes
// back to an older state.
//
// Updates arrive in frames. After a [Frame] has been applied, every topic that has been answered on
// the stream is in its state at the frame's revision. A subscription that has not been answered
// yet is not covered, because the member paces large answers.
//
// Each update has a digest of the topic's content, which is equal on all members. A client keeps
// the digest with the records and offers it when it subscribes again, and the member then sends the
// records only if they differ.
//
// # Encoding
//
// Every gRPC message is a google.protobuf.BytesValue. A request is one message. A frame is one or
// more messages, each of which begins with a byte that is 1 if the frame continues in the next
// message and 0 otherwise. Requests and frames use protobuf's wire format. Readers skip unknown
// fields, and clients must skip records of unknown kinds. An incompatible change needs a new
// [Version].
package follow
