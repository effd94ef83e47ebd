// Package examples has no code. Its directory has complete programs, which use only what users can
// import. README.md lists them.
package examples
