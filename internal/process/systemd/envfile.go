package systemd

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"unicode/utf8"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

var (
	// Only ASCII spaces and tabs may surround a name.
	assignment = lazyregexp.New(`^([A-Za-z_]\w*)[ \t]*=`)
	// A byte order mark costs only the first line.
	comment = lazyregexp.New(`^[\x{feff}\x{a0} \t]*([#;][^\r\n]*)?([\r\n]|$)`)
	setting = lazyregexp.New(`(MUSTER|ETCD)_[A-Z0-9_]+[ \t]*=`)
)

// ReadEnvironmentFile returns the variables that systemd reads from a unit's EnvironmentFile, in the form
// of [os.Environ]. It is an error if systemd would lose a setting. Errors quote nothing, because the
// file may hold a token.
func ReadEnvironmentFile(path string) (environ []string, _ error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	text := string(data)
	if strings.Contains(text, "\x00") {
		return nil, fmt.Errorf("%s: systemd cannot read a file with NUL bytes: save it as UTF-8", path)
	}

	for rest := text; rest != ""; {
		variable, next, err := cutEntry(strings.TrimLeft(rest, " \t"))
		if err != nil {
			return nil, fmt.Errorf("%s:%d: %w", path, 1+strings.Count(text[:len(text)-len(rest)], "\n"), err)
		}
		if variable != "" {
			environ = append(environ, variable)
		}
		rest = next
	}
	return environ, nil
}

// cutEntry reads an assignment, a comment or an empty line.
func cutEntry(text string) (variable, rest string, err error) {
	if line := comment.FindString(text); line != "" || text == "" {
		rest = text[len(line):]
		if strings.HasSuffix(line, "\\\n") && assignment.MatchString(strings.TrimLeft(rest, " \t")) {
			err = errors.New("systemd before 254 continues this comment on the next line: remove the backslash")
		}
		return "", rest, err
	}

	name := assignment.FindStringSubmatch(text)
	if name == nil {
		return "", "", errors.New("systemd ignores this line: use the form NAME=VALUE, " +
			"without invisible characters such as a byte order mark or a no-break space")
	}
	value, rest, err := cutValue(text[len(name[0]):])
	switch source := text[len(name[0])-1 : len(text)-len(rest)]; {
	case err != nil:
	case setting.MatchString(source):
		err = errors.New("systemd takes a setting for a part of this value: check quotes, backslashes and line ends")
	case !utf8.ValidString(value):
		err = errors.New("systemd rejects the file, because this value is not UTF-8")
	}
	return name[1] + "=" + value, rest, err
}

// cutValue reads any number of quoted strings, and then unquoted text, in which quotes mean nothing.
func cutValue(text string) (value, rest string, err error) {
	var b []byte
	for text = strings.TrimLeft(text, " \t"); text != "" && (text[0] == '"' || text[0] == '\''); {
		if b, text, err = appendQuoted(b, text); err != nil {
			return "", "", err
		}
		text = strings.TrimLeft(text, " \t")
	}

	kept := len(b) // the length without trailing blanks
	for ; text != "" && text[0] != '\n' && text[0] != '\r'; text = text[1:] {
		switch c := text[0]; {
		case c == ' ' || c == '\t':
			b = append(b, c)
			continue
		case c != '\\':
			b = append(b, c)
		case len(text) > 1:
			if text = text[1:]; text[0] != '\n' && text[0] != '\r' {
				b = append(b, text[0])
			}
		}
		kept = len(b)
	}
	return string(b[:kept]), text, nil
}

func appendQuoted(b []byte, text string) (_ []byte, rest string, _ error) {
	quote := text[0]
	for i := 1; i < len(text); i++ {
		switch c := text[i]; {
		case c == quote:
			return b, text[i+1:], nil
		case c == '\\' && quote == '"' && i+1 < len(text) && strings.IndexByte("\"\\`$\n", text[i+1]) >= 0:
			if i++; text[i] != '\n' {
				b = append(b, text[i])
			}
		default:
			b = append(b, c)
		}
	}
	return nil, "", errors.New("systemd reads this value to the end of the file: close its quote")
}
