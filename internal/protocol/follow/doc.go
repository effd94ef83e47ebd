// Package follow holds the types and the client of the gRPC method musterpb.Registry/Follow, over
// which a catalog follows parts of the registry. Package internal/registry/hub serves it.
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
// The file registry.proto in package musterpb defines the messages. Requests use the generated
// code. Frames are encoded by hand, so that a member can encode each change once for all its
// followers and hash a record as it writes it, and so that decoded records can alias their frame.
// BenchmarkFrame compares the two. Readers skip unknown fields, and an incompatible change needs a
// new [Version].
package follow
