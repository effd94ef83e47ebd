// Package dispatch lets a member write on behalf of the clients of a busy queue. It implements both
// ends of the gRPC stream musterpb.Queue/Dispatch: [Client] for package recipes/queue, and
// [Register] for the member.
//
// A client sends its plain Put, Ack and Wait requests on the stream. The member combines requests
// from the same user for the same queue into transactions. These run as that user and write the
// queue's ordinary keys. The member keeps a Wait in memory for up to 50 ms. If a Put arrives
// meanwhile, its item is written as already claimed by the waiting consumer, and is sent in the
// reply to the Wait. Neither ready/ID nor the waiter key is written then.
//
// The service is only a shortcut and keeps nothing that matters after a restart. Each request
// stands for a transaction that the client can send itself, and has one of three outcomes:
//
//   - It was executed.
//   - It was not executed, for whatever reason: [ErrDeclined]. The client sends the transaction
//     itself, and so gets the exact result or error.
//   - The outcome is unknown: sdk.ErrUnknownOutcome. For a Put or an Ack, the client finds out the
//     outcome as it would for its own transaction, because the member applies the same conditions.
//     For a Wait, the client rewrites its lease marker, so that the request can no longer be
//     executed. It then reads the queue to see whether the request claimed an item.
//
// Servers without the service answer Unimplemented, and all requests are declined.
//
// The file queue.proto in package musterpb defines the messages.
package dispatch
