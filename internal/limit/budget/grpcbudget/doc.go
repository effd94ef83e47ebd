// Package grpcbudget applies a [budget.Budget] to the calls of a gRPC server.
//
// grpc-go has three gaps. A send returns as soon as the message is queued. A request of any
// permitted size is read as soon as a handler asks for it. A stream cannot be ended while the
// client leaves its queued data unread. This package closes these gaps:
//
//   - A [Sender] keeps messages charged until the transport has written them, and limits how many
//     small messages a stream queues.
//   - A [Receiver] waits for free memory before it reads a large request. [Receiver.ServeEach] keeps
//     each request of a stream charged until it is answered.
//   - [Wrap] lets a Sender or Receiver observe a connection and reset one of its streams. The
//     connection is closed only if the client reads nothing at all from it.
//
// The package relies on some methods and the ID field of grpc-go's server stream, which are not
// part of a public interface. The tests fail if those methods or that field change.
package grpcbudget
