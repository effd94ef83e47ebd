// Package dispatch lets a member write for the clients of a busy queue. It has both ends of the
// gRPC stream musterpb.Queue/Dispatch: [Client] for package recipes/queue, and [Register] for the
// member.
//
// A client sends its plain puts, acks and waits on the stream. The member commits those of one user
// and queue in shared transactions, in that user's name and on the queue's ordinary keys. It keeps
// a wait in memory for up to 50 ms. If a put arrives meanwhile, the item is written directly as
// that consumer's claim, and sent in the reply. Neither ready/ID nor the waiter key is written
// then.
//
// The service is only a shortcut and keeps nothing that matters after a restart. Each request
// stands for a transaction that the client can send itself, and has one of three outcomes:
//
//   - It was executed.
//   - It was not executed, for whatever reason: [ErrDeclined]. The client sends the transaction
//     itself, and so gets the exact result or error.
//   - The outcome is unknown: sdk.ErrUnknownOutcome. For a put or an ack, the client resolves this
//     as for its own transaction, because the member applies the same conditions. For a wait, it
//     rewrites its lease marker, after which the request cannot be executed, and reads what was
//     claimed.
//
// Servers without the service answer Unimplemented, and all requests are declined.
//
// # Wire format
//
// Each message is a google.protobuf.BytesValue. The client's first message is the queue's prefix,
// which the member confirms with an empty message. Later messages are sequences of requests or
// replies; see wire.go. A stream that ends because its login is no longer valid has a trailer; see
// trailer.go. Another format needs another method name.
package dispatch
