// Package harness holds the helpers that two or more packages of end-to-end tests use. A helper that
// only one package needs belongs in that package.
//
// Each package's TestMain calls [Main], which builds ./cmd/muster once, without cgo, like a release.
// Set MUSTER_E2E_BINARY to test another binary.
//
//   - A [Process] is a running program, with its log and exit status.
//   - A [Result] is the output and exit code of a short-lived program.
//   - A [Member] is a muster server whose ports and directory persist across restarts.
//   - A [Cluster] is a group of members, usually one or three.
//   - A [ManagedCluster] was set up with --init, and has an administrator's profile.
//
// Every test also checks that no process prints a stack trace or outlives the test. When a test
// fails, the members' logs and data are kept and their paths are printed.
//
// Relative paths in this package start at the directory of the calling test, which is beside it.
package harness
