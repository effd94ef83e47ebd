package clientenv

import (
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/musterhq/muster/internal/files/textfile"
)

// maxPasswordFile limits the bytes read from a password file.
const maxPasswordFile = 64 << 10

// ReadPassword returns the first line of a file, without a byte order mark or line ending.
func ReadPassword(file string) (string, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", fmt.Errorf("password file: %w", err)
	}
	defer func() { _ = f.Close() }()
	text, err := io.ReadAll(io.LimitReader(f, maxPasswordFile))
	if err != nil {
		return "", fmt.Errorf("password file: %w", err)
	}
	line, _, _ := strings.Cut(string(textfile.Decode(text)), "\n")
	line = strings.TrimSuffix(line, "\r")
	switch {
	case line == "":
		return "", fmt.Errorf("password file %s: the first line is empty: put the password on the first line", file)
	case textfile.IsGarbled(line, text):
		return "", fmt.Errorf("password file %s is not valid UTF-8: save it as UTF-8", file)
	}
	return line, nil
}
