// Package access authenticates and admits every call on a member's client port, over gRPC and HTTP alike. It identifies
// the caller and looks up in the access table whether that caller may use the method. Permissions on keys are checked
// later, against the view that answers the call.
//
// # Main types
//
//   - [Caller] is the identity that a call is made for. It travels in the context: [With], [From].
//   - [Door] admits calls: [Door.Enter] authenticates [Credentials] through [Users].
//   - [Methods] is the access table. A method that it doesn't list is never served.
//   - [Router] has every HTTP route. [Routes] has the rules for etcd's; others declare their own.
//   - [Turnstile] makes connections take turns while their requests are being refused.
//   - [Part] is a component of this program that calls in process.
//
// # Services mounted beside the core
//
// The JSON gateway, v2 keys, the registry's HTTP API and the lock service reach the core through an in-process
// connection, and each call on it carries its caller. Permissions are therefore checked in one place, and no component
// acts as a superuser.
//
// # Contract
//
// Everything may be called from any goroutine; the package starts none. While authentication is disabled, Enter costs
// one atomic load and changes nothing.
//
// The package doesn't depend on grpc-go: core/api/v3rpc and core/server translate.
package access
