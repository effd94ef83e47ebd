package clientenv

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"unicode/utf8"
)

// longestFile is how much of one is read: a password is a line.
const longestFile = 64 << 10

// mark is what some editors write at a file's beginning.
const mark = "\uFEFF"

// ReadPassword is the first line of a file, however its editor ended it and marked the file's beginning.
func ReadPassword(file string) (string, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", fmt.Errorf("password file: %w", err)
	}
	defer func() { _ = f.Close() }()
	text, err := io.ReadAll(io.LimitReader(f, longestFile))
	if err != nil {
		return "", fmt.Errorf("password file: %w", err)
	}
	text = bytes.TrimPrefix(text, []byte(mark))
	line, _, _ := bytes.Cut(text, []byte("\n"))
	line = bytes.TrimSuffix(line, []byte("\r"))
	switch {
	case len(line) == 0:
		return "", fmt.Errorf("password file %s: the first line is empty: write the password there", file)
	case bytes.IndexByte(line, 0) >= 0 || !utf8.Valid(line):
		return "", fmt.Errorf("password file %s: it isn't UTF-8: save it in that encoding", file)
	}
	return string(line), nil
}
