// Package internal has no code. Its directory holds the helpers that the core, the libraries or the
// system tests share, and those tests, which run the real binary.
//
// Code that only programs use belongs in cmd/internal. ARCHITECTURE.md lists the helpers by layer.
package internal
