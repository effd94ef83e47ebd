// Package paste follows printed advice as a user does: it copies a command from an error, a log or
// a report, fills in the placeholders, and runs the result in a shell.
//
//	sh := paste.NewShell(t, binary)
//	report, _ := sh.Try(t, "muster ctl doctor")
//	sh.Run(t, paste.Command(t, report, "muster ctl member update", "URL", peerURL))
package paste

import (
	"regexp"
	"strconv"
	"strings"
	"testing"
)

var (
	logRecord  = regexp.MustCompile(`(?m)^(time=|\{"time":).*$`)
	logString  = regexp.MustCompile(`"([^"\\]|\\.)*"`)
	backquoted = regexp.MustCompile("`([^`]+)`")
	// Within single quotes, a quote that begins an argument does not end the command.
	singleQuoted = regexp.MustCompile(`(?:^|[\s(])'((?:[ =$]'(?:'\\''|[^'])*'|[^'])+)'`)
)

// Command returns the first command in text that contains start. A command in backquotes or single
// quotes is returned whole. Any other runs from start to the end of its line or log attribute.
//
// The remaining arguments are pairs of a placeholder and the shell text that replaces it. The test
// fails if text has no such command, or if the command lacks one of the placeholders.
func Command(tb testing.TB, text, start string, placeholders ...string) string {
	tb.Helper()
	command, ok := find(text, start)
	if !ok {
		tb.Fatalf("no command %q is printed in:\n%s", start, text)
	}

	for i := 0; i < len(placeholders); i += 2 {
		word := regexp.MustCompile(`(^|[^\w-])` + regexp.QuoteMeta(placeholders[i]) + `($|[^\w-])`)
		if !word.MatchString(command) {
			tb.Fatalf("the printed command has no placeholder %s: %s", placeholders[i], command)
		}
		command = word.ReplaceAllString(command, "${1}"+strings.ReplaceAll(placeholders[i+1], "$", "$$")+"${2}")
	}
	return command
}

func find(text, start string) (command string, ok bool) {
	text = logRecord.ReplaceAllStringFunc(text, unquoteAttributes)
	for line := range strings.Lines(strings.ReplaceAll(text, "\\\n", "")) {
		quoted := append(backquoted.FindAllStringSubmatch(line, -1), singleQuoted.FindAllStringSubmatch(line, -1)...)
		for _, match := range quoted {
			if strings.Contains(match[1], start) {
				return match[1], true
			}
		}
		if i := strings.Index(line, start); i >= 0 {
			return strings.TrimSpace(line[i:]), true
		}
	}
	return "", false
}

// unquoteAttributes puts each quoted string of a log record on a line of its own.
func unquoteAttributes(record string) string {
	return logString.ReplaceAllStringFunc(record, func(quoted string) string {
		text, err := strconv.Unquote(quoted)
		if err != nil {
			return quoted
		}
		return "\n" + text + "\n"
	})
}
