// Package dispatch lets a member write on behalf of the clients of a busy queue or topic. It
// implements both ends of the gRPC streams musterpb.Queue/Dispatch and musterpb.Publisher/Publish:
// [Client] for the packages recipes/queue and recipes/topic, and [Register] for the member.
//
// A queue's client sends its plain Put, Ack and Wait requests. The member combines requests
// from the same user for the same queue into transactions. These run as that user and write the
// queue's ordinary keys. The member keeps a Wait in memory for up to 50 ms. If a Put arrives
// meanwhile, its item is written as already claimed by the waiting consumer, and is sent in the
// reply to the Wait. Neither ready/ID nor the waiter key is written then.
//
// A topic's client sends Publish requests while it competes with other publishers. The member passes
// those from the same user with the same limits to one [Publisher], which combines them. It does
// that only if nearly all of the topic's streams belong to that group, and declines other requests.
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
//     For a Publish, the client revokes the receipt's lease, and reads the receipt's history.
//
// Servers without the service answer Unimplemented, and all requests are declined.
//
// The files queue.proto and topic.proto in package musterpb define the messages.
package dispatch
