// Package ctlv2 implements the v2 commands of "muster ctl" on top of /v2: set, get, mk, ls, rm,
// watch, exec-watch, and the commands for directories, members, users and roles. ETCDCTL_API=2 or
// --api 2 selects them, also when the program runs as etcdctl.
//
// # Main types
//
// [Command] builds the command tree. An invocation holds the streams, flags and client of one run.
//
// # Guarantees
//
// Output, error messages and exit codes match etcdctl 3.4, as recorded in testdata. The exit code
// is 1 for invalid arguments and for failed member, user and role commands, 2 for no connection, 4
// for a rejected key request and 5 for an unhealthy cluster.
//
// # Deliberate differences from etcdctl
//
//   - Global flags may also follow the command.
//   - An invalid --output is rejected before any request is sent.
//   - Members are tried in the given order, not in random order.
//   - Server errors are printed with the server's text, where etcdctl may print only the status.
//   - --debug omits passwords.
//   - exec-watch starts its commands in event order and waits for them before it exits. Its key is
//     the argument before "--", whereas etcdctl without flags uses the last argument.
//   - backup creates the data directory of a new single-member cluster, even from a running member.
//
// # Concurrency
//
// A command tree runs once. The package has no global state.
package ctlv2
