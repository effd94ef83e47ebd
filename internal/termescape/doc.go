// Package termescape escapes user-supplied text for terminals and logs. Any client with write
// access chooses names, reasons and keys, and their control characters could change colours, erase
// output, set the window title, reverse the text direction or forge a line.
//
// # Main functions
//
// Text escapes a string to one line. Lines keeps its line breaks. Fprintf applies Text to each
// argument. JSON escapes an encoder's output without changing its meaning, and Log escapes a whole
// log.
//
// # Concurrency
//
// All functions are safe for concurrent use. The writer that Log returns is safe only if its
// underlying writer is.
package termescape
