// Package e2e tests the muster binary from outside, as a supervisor, client or resolver would. It
// uses etcd's Go client, etcdctl, dig, signals, full disks, damaged files and malformed input.
//
// The package contains only tests. TestMain builds ./cmd/muster once, without cgo, like a release.
// Set MUSTER_E2E_BINARY to test another binary.
//
//   - A process is a running program, with its log and exit status.
//   - A Member is a muster server whose ports and directory persist across restarts.
//   - A Cluster is a group of members, usually one or three.
//   - A result is the output and exit code of a short-lived program.
//
// Every test also checks that no process prints a stack trace or outlives the test. When a test
// fails, the members' logs and data are kept and their paths are printed.
//
// The compat files test etcd compatibility, the failure files cover user errors and machine
// failures, and discovery_test.go follows a registration to its DNS answer. Package
// internal/test/chaos tests random kills.
//
// With -short all tests are skipped: they take minutes, and the race detector cannot observe other
// processes.
package e2e
