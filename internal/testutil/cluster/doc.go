// Package cluster runs members of the real muster binary in tests.
//
//   - [Build] and [ServerCommand] find or build the binary, and [Suite] does so once for a package.
//   - [FreeAddr] reserves a port, so that no other test process on the machine uses it.
//   - [Start] runs a [Cluster]. Harnesses that supervise their own processes use only [Member].
//   - [WithProduction] runs a copy of a secure cluster that has been used, on Linux. Tests of
//     operations use it, unless their subject is another set-up. [WithNetwork] provides only its
//     network.
//   - [Eventually] and [Poll] wait for the state of another process.
//
// Users' modules import this package through sdk/mustertest, so it must not import the core or any
// module that the SDK does not already require.
package cluster
