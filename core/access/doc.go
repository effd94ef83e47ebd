// Package access, which may change in any release, authenticates and authorizes every gRPC and HTTP
// call on a member's client port. It identifies the caller and checks in the access table whether
// that caller may use the method. Permissions on keys are checked later, against the version of the
// store that the call uses.
//
// # Main types
//
//   - [Caller] is the identity that a call is made for. It is carried in the context; see [With]
//     and [From].
//   - [Authorizer] admits calls: [Authorizer.Authorize] authenticates [Credentials] through
//     [Users].
//   - [Fallback] authenticates the callers of diagnostic calls while there is no quorum.
//   - [Methods] is the access table. A method that it does not list is never served.
//   - [Router] holds all HTTP routes. [Routes] has the rules for etcd's routes. Other routes
//     declare their rules when they are mounted.
//   - [Turnstile] throttles connections whose requests are being rejected.
//   - [Part] identifies an internal component that makes in-process calls.
//
// # Mounted services
//
// The JSON gateway, v2 keys, the registry's HTTP API and the lock service reach the core through an
// in-process connection, and each call on it carries its caller. Permissions are therefore checked
// in one place, and no component acts as a superuser.
//
// # Concurrency
//
// Everything is safe for concurrent use, and the package starts no goroutines. While authentication
// is disabled, Authorize costs one atomic load and has no effect.
//
// The package does not depend on grpc-go; core/api/v3rpc and core/server adapt it to gRPC.
package access
