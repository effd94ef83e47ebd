package systemd

import (
	"fmt"
	"os"
	"regexp"
	"strings"
)

var assignment = regexp.MustCompile(`^([A-Za-z_]\w*)\s*=\s*(.*)$`)

// ReadEnvironmentFile returns the variables of a unit's EnvironmentFile, in the form of
// [os.Environ]. A line that systemd would ignore as invalid is an error. Values may be quoted, but
// escapes other than line continuations stay as they are.
func ReadEnvironmentFile(path string) (environ []string, err error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var pending string
	for i, line := range strings.Split(strings.TrimPrefix(string(data), "\ufeff"), "\n") {
		line, pending = strings.TrimSpace(pending+line), ""
		m := assignment.FindStringSubmatch(line)
		switch {
		case line == "" || line[0] == '#' || line[0] == ';':
		case strings.HasSuffix(line, `\`):
			pending = line[:len(line)-1]
		case m == nil:
			// The line is not quoted, because it may hold a token.
			return nil, fmt.Errorf("%s:%d: systemd ignores this line: use the form NAME=VALUE", path, i+1)
		default:
			value := m[2]
			if n := len(value); n > 1 && value[0] == value[n-1] && (value[0] == '"' || value[0] == '\'') {
				value = value[1 : n-1]
			}
			environ = append(environ, m[1]+"="+value)
		}
	}
	return environ, nil
}
