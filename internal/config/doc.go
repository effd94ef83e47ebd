// Package config has the flags of commands read as people type them: 5 and 5s, 2MiB, yes, "a, b,". The grammar is internal/parse's.
//
// # Main functions
//
// Flags does it for a tree of commands, Set for one set of flags. Text stays as it was typed.
//
// # Concurrency
//
// Nothing here is global.
package config
