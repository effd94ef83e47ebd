// Package config provides the settings code that all commands share.
//
//   - [Flags] and [Set] make flags accept the syntax of internal/base/parse, such as "5" or "5s" for a
//     duration, "2MiB" for a size and "yes" for a boolean.
//   - [Bind] sets flags from environment variables. Each command chooses the names with a [Lookup].
//   - [Variables] finds the variables whose names are misspelled.
//   - [Log] holds the logging flags of every daemon and opens the logger.
//   - [Format] chooses between text and JSON output.
//   - [Usage] marks an error as a usage error, for exit code 2.
//
// A flag overrides an environment variable, which overrides a configuration file. The server and
// the agent read their own files, because their formats differ.
package config
