// Package cluster runs members of the real muster binary in tests.
//
//   - [Build] and [ServerCommand] find or build the binary, and [Suite] does so once for a package.
//   - [FreeAddr] reserves a port, so that no other test process on the machine uses it.
//   - A [Daemon] is any program that a test starts, pauses, kills and starts again, and a [Process]
//     is one of its runs. A [Supervisor] restarts a daemon automatically.
//   - A [Server] is a daemon that runs a [Member]. [New] prepares a [Cluster] of servers, and
//     [Start] runs one. [Cluster.Secure] gives it the certificates of a [PKI].
//   - A [Proxy] injects faults into TCP connections. On Linux, a [Wire] injects them into all
//     packets between the hosts in a [Sandbox].
//   - [WithProduction] runs a copy of a secure cluster that has been used, on Linux. Tests of
//     operations use it, unless their subject is another set-up. [WithNetwork] provides only its
//     network.
//   - [Eventually] and [Poll] wait for the state of another process.
//
// Users' modules import this package through sdk/mustertest, so it must not import the core or any
// module that the SDK does not already require.
package cluster
