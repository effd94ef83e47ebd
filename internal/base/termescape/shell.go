package termescape

import (
	"fmt"
	"slices"
	"strings"
)

// ShellWord returns a name in a form that can be pasted into a shell as one argument. The result has
// no backquote, so it can be part of a command that is shown between backquotes.
//
// Use it for the value of a flag, and [ShellArgs] for an argument that may begin with a dash.
func ShellWord(name string) string {
	const plain = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789/._-:,@"
	switch {
	case Text(name) != name || strings.Contains(name, "`"):
		escaped := Text(strings.ReplaceAll(name, `\`, `\\`))
		return "$'" + strings.NewReplacer("'", `\'`, "`", `\x60`).Replace(escaped) + "'"
	case name == "" || strings.Trim(name, plain) != "":
		return "'" + strings.ReplaceAll(name, "'", `'\''`) + "'"
	}
	return name
}

// ShellArgs returns names as the positional arguments of a command that can be pasted into a shell.
// If one of them would be read as a flag, the result begins with "--", so no flag may follow it.
func ShellArgs(names ...string) string {
	var words []string
	if slices.ContainsFunc(names, func(name string) bool { return len(name) > 1 && name[0] == '-' }) {
		words = append(words, "--")
	}
	for _, name := range names {
		words = append(words, ShellWord(name))
	}
	return strings.Join(words, " ")
}

// Command formats a command for use within a sentence. It is put in single quotes, or in backquotes
// if it has quoted arguments. The caller quotes those with [ShellWord] or [ShellArgs].
func Command(format string, args ...any) string {
	command := fmt.Sprintf(format, args...)
	if strings.Contains(command, "'") {
		return "`" + command + "`"
	}
	return "'" + command + "'"
}

// WithFlags adds flags to the result of [ShellArgs]. They follow the arguments unless those begin
// with "--".
func WithFlags(args string, flags ...string) string {
	if strings.HasPrefix(args, "-- ") {
		return strings.Join(slices.Concat(flags, []string{args}), " ")
	}
	return strings.Join(slices.Concat([]string{args}, flags), " ")
}
