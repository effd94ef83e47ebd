// Package parse parses values in the lenient syntax shared by flags, environment variables, files
// and requests, such as 5 or 5s, 2MiB, yes and "a, b,". internal/process/config applies it to the flags of
// all commands.
//
// Errors describe the expected form. The caller adds the value and where it came from.
package parse
