// Package etcdrecipes is tests alone: etcd's own queue and lock, for `muster bench queue` and `recipes` to measure ours
// beside them. etcd's client enters none of our binaries, so the program is this package's test binary, which `make
// bench-recipes` builds.
package etcdrecipes
