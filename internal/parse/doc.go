// Package parse reads values as people type them, alike in flags, variables, files and requests: 5 and 5s, 2MiB, yes, "a, b,".
// What can't be read is refused with the right form; the caller names the place and the value.
//
// # Main functions
//
// Duration, Seconds, Size, Count, Number, Bool, Level and List each read one kind of value. The flags of all commands are read so by
// internal/config.
//
// # Concurrency
//
// Nothing here is changed after the start.
package parse
