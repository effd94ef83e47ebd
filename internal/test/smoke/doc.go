// Package smoke holds the one pass through the real binary that every `make test` runs. It needs no
// other program and no privilege, and takes seconds.
package smoke
