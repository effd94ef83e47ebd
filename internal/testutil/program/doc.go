// Package program runs child processes for tests.
//
// A [Process] writes to an [Output], which tests can wait on. On Linux the child is killed when the
// test process exits. Each Process has one goroutine, which ends when the child exits. All methods
// are safe for concurrent use.
//
// Users' modules import this package through sdk/mustertest, so it uses only the standard library.
package program
