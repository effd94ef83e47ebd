// Package yamlfile parses hand-written YAML and JSON. All of Muster's configuration files use it.
//
// [Parse] converts a file to a tree of Values. Scalars keep their original text: 1.10, 0123456 and
// +4930123 are unchanged, and NO is not a boolean. Anchors and merges are resolved, and duplicate
// keys are an error. Aliases and merges may add at most 200,000 values and 8 MiB of text to a
// document.
//
// [Value.Decode] stores a tree in a struct according to its yaml tags. Each scalar is parsed by
// internal/base/parse according to the field's type. All unknown fields and invalid values are reported
// together, each with its line, its field, the value and a remedy. Errors never mention Go types.
// Programs that do not keep their settings in a struct can walk the Values directly.
//
// A file that is refused because of a non-breaking space, a code fence or a conflict marker is told
// so: by Parse if its syntax is wrong, and otherwise by [Explain].
//
// [Value.CheckTyping] refuses typographic quotes and full-width commas that YAML would accept.
//
// A Value is not modified after Parse returns.
package yamlfile
