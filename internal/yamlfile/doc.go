// Package yamlfile reads YAML, and so JSON, as people write it and editors save it. All files with settings are read by it.
//
// # Main functions
//
//   - Parse turns a file into a tree of Values. Text is what was typed: 1.10, 0123456 and +4930123 stay so, and NO is no boolean.
//     Anchors and merges are resolved; a key that is there twice is refused.
//   - Value.Decode puts a tree into a struct by its yaml tags. The type of a field says how its text is read, by the grammar of
//     internal/parse. What is unknown or wrong is refused, all of it at once, each with its line, its field, what is there and what
//     would be right.
//
// A program that has another table of its settings than a struct walks the Values itself.
//
// # Invariants
//
// No error speaks of Go's types. Aliases and merges may add at most 200,000 values and 8 MiB of text to a document.
//
// # Concurrency
//
// A Value doesn't change after Parse.
package yamlfile
