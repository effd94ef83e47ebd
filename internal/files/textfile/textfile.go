// Package textfile reads UTF-8 text files with or without a byte order mark and with any line
// endings. It rejects other encodings, with an error that explains how to fix the file, rather than
// misreading them.
package textfile

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Errors for files in an unsupported encoding. Callers prefix them with the file name.
var (
	ErrUTF16   = errors.New("the file is saved as UTF-16 (called Unicode on Windows): save it as UTF-8")
	ErrNotUTF8 = errors.New("the file is not valid UTF-8: save it as UTF-8")
)

const utf8Mark = "\xef\xbb\xbf"

// Unmark removes a UTF-8 byte order mark and rejects a UTF-16 one. It does not validate the rest,
// so it suits formats such as PEM, which allow arbitrary bytes between their ASCII lines.
func Unmark(b []byte) ([]byte, error) {
	if bytes.HasPrefix(b, []byte("\xff\xfe")) || bytes.HasPrefix(b, []byte("\xfe\xff")) {
		return nil, ErrUTF16
	}
	return bytes.TrimPrefix(b, []byte(utf8Mark)), nil
}

// Text validates b and returns it without a byte order mark and with \n as the line ending.
func Text(b []byte) (string, error) {
	b, err := Unmark(b)
	if err != nil {
		return "", err
	}
	if bytes.IndexByte(b, 0) >= 0 { // ASCII encoded as UTF-16 contains NUL bytes
		return "", ErrUTF16
	}
	if !utf8.Valid(b) {
		line := 1
		for l := range bytes.Lines(b) {
			if !utf8.Valid(l) {
				break
			}
			line++
		}
		return "", fmt.Errorf("line %d: %w", line, ErrNotUTF8)
	}
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(b)), nil
}

// Read returns the contents of the named file, normalized as by [Text].
func Read(name string) (string, error) {
	b, err := os.ReadFile(name)
	if err != nil {
		return "", err
	}
	text, err := Text(b)
	if err != nil {
		return "", fmt.Errorf("%s: %w", name, err)
	}
	return text, nil
}

// TrimLines removes the white space and byte order marks around each line. It suits keys and
// certificates, in which they mean nothing, but not passwords.
func TrimLines(text string) string {
	lines := strings.Split(strings.ReplaceAll(strings.ReplaceAll(text, "\r\n", "\n"), "\r", "\n"), "\n")
	for i, line := range lines {
		lines[i] = strings.TrimFunc(line, func(r rune) bool { return unicode.IsSpace(r) || r == '\ufeff' || r == '\u200b' })
	}
	return strings.Join(lines, "\n")
}

// PEM is like [Unmark], but also trims the lines, because a decoder ignores an indented block.
func PEM(b []byte) ([]byte, error) {
	b, err := Unmark(b)
	return []byte(TrimLines(string(b))), err
}

// ReadPEM returns the contents of the named file, normalized as by [PEM].
func ReadPEM(name string) ([]byte, error) {
	b, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	if b, err = PEM(b); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return b, nil
}

// Certificates returns the certificates in the named PEM file. It skips the blocks that it cannot
// parse.
func Certificates(name string) (certs []*x509.Certificate, err error) {
	b, err := ReadPEM(name)
	for block, rest := pem.Decode(b); block != nil; block, rest = pem.Decode(rest) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			certs = append(certs, c)
		}
	}
	return certs, err
}

// FirstLine returns the first line of the named file, such as a password.
func FirstLine(name string) (string, error) {
	text, err := Read(name)
	line, _, _ := strings.Cut(text, "\n")
	return line, err
}
