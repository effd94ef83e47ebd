// Package textfile reads text files with any line endings. They are UTF-8, or UTF-16 with a byte
// order mark. It rejects other encodings, with an error that explains how to fix the file, rather
// than misreading them.
package textfile

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	xunicode "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ErrNotUTF8 is the error for a file in an unsupported encoding. Callers prefix it with the file name.
var ErrNotUTF8 = errors.New("the file is not valid UTF-8: save it as UTF-8")

// Decode converts b from the encoding that its byte order mark names to UTF-8 without a mark. It
// validates nothing, so it suits formats such as PEM, which allow arbitrary bytes between their ASCII
// lines. Invalid UTF-16 becomes U+FFFD.
func Decode(b []byte) []byte {
	text, _, _ := transform.Bytes(xunicode.BOMOverride(transform.Nop), b) // neither transformer fails
	return text
}

// IsGarbled reports whether text, which was decoded from source, shows signs of a wrong encoding:
// invalid UTF-8, the NUL bytes of UTF-16 without a mark, or a U+FFFD that decoding has added. Such a
// password is not the one that its owner would type.
func IsGarbled(text string, source []byte) bool {
	return !utf8.ValidString(text) || strings.Contains(text, "\x00") || HasReplacement(text, source)
}

// HasReplacement reports whether [Decode] has replaced invalid UTF-16 in this part of source.
func HasReplacement(text string, source []byte) bool {
	return strings.Contains(text, "\uFFFD") && !bytes.Contains(source, []byte("\uFFFD"))
}

// Text decodes and validates b, and returns it with \n as the line ending.
func Text(b []byte) (string, error) {
	text := strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(Decode(b)))
	if !IsGarbled(text, b) {
		return text, nil
	}
	lines := strings.Split(text, "\n")
	first := slices.IndexFunc(lines, func(line string) bool { return IsGarbled(line, b) })
	return "", fmt.Errorf("line %d: %w", first+1, ErrNotUTF8)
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

// PEM is like [Decode], but also trims the lines, because a decoder ignores an indented block.
func PEM(b []byte) []byte { return []byte(TrimLines(string(Decode(b)))) }

// ReadPEM returns the contents of the named file, normalized as by [PEM].
func ReadPEM(name string) ([]byte, error) {
	b, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	return PEM(b), nil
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
