// Package mustertest runs real Muster servers in tests. [Start] launches a [Cluster] of one or more
// members on free loopback ports, with their data in temporary directories, and stops them when the
// test ends.
//
// The server is the first of these that is available:
//
//  1. The command line in MUSTER_TEST_SERVER, such as "/usr/bin/etcd". It must accept etcd's flags.
//     Put the program's path in double quotes if it contains a space.
//  2. In Muster's own module, the binary in MUSTER_E2E_BINARY or a build of ./cmd/muster.
//  3. The muster binary in PATH.
//  4. A build of the Muster version that the test's module requires. The first build is slow.
//
// If no server can be built or started, the test fails; it is never skipped.
//
// The methods of a Cluster may be called from any goroutine, but not concurrently for one member.
package mustertest
