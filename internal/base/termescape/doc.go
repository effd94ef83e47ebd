// Package termescape escapes user-supplied text for terminals and logs. Any client with write
// access can choose names, reasons and keys. Control characters in such text could change colours,
// erase output, set the window title, reverse the text direction or forge a line.
//
// # Main functions
//
// [Text] escapes a string so that it stays on one line. [Lines] is similar, but keeps line breaks.
// [Fprintf] applies Text to each argument. [JSON] escapes an encoder's output without changing its
// meaning, and [Log] escapes a whole log.
//
// # Concurrency
//
// All functions are safe for concurrent use. The writer that Log returns is safe only if its
// underlying writer is.
package termescape
