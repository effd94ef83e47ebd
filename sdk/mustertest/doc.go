// Package mustertest runs real servers for tests. It starts one or more members on free ports with
// their data in temporary folders, and stops them when the test ends.
//
// The main type is [Cluster]. The server is the first of these:
//
//  1. The command line in MUSTER_TEST_SERVER, which must take the same flags, such as "/usr/bin/etcd".
//  2. In Muster's own module, a build of ./cmd/muster.
//  3. The muster binary in PATH.
//  4. A build of the Muster version that the test's module requires. The first one takes a while.
//
// There is no way to skip: if no server can be built or started, the test fails.
//
// A Cluster's methods may be called from any goroutine of the test, though not two of them for one member at once.
package mustertest
