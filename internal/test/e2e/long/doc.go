// Package long holds tests that take minutes, and skip themselves unless a flag enables them. A
// long test that shares a large fixture with other tests is in their package instead.
package long
