package clientenv

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"unicode/utf8"
)

// maxPasswordFile limits the bytes read from a password file.
const maxPasswordFile = 64 << 10

const byteOrderMark = "\uFEFF"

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
	text = bytes.TrimPrefix(text, []byte(byteOrderMark))
	line, _, _ := bytes.Cut(text, []byte("\n"))
	line = bytes.TrimSuffix(line, []byte("\r"))
	switch {
	case len(line) == 0:
		return "", fmt.Errorf("password file %s: the first line is empty: put the password on the first line", file)
	case bytes.IndexByte(line, 0) >= 0 || !utf8.Valid(line):
		return "", fmt.Errorf("password file %s is not valid UTF-8: save it as UTF-8", file)
	}
	return string(line), nil
}
