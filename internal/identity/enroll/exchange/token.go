package exchange

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/musterhq/muster/internal/files/textfile"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// TokenVariable is the environment variable that may hold a token.
const TokenVariable = "MUSTER_ENROLL_TOKEN"

// maxTokenFile leaves room for white space around the longest token.
const maxTokenFile = 4 * enroll.MaxToken

var errTokenAsFile = errors.New("a token was given in place of a file name: save it in a file, or set " + TokenVariable)

// ReadToken returns the token in file, or in [TokenVariable] if file is empty. The file "-" is the
// standard input. found is false if there is only white space, or an error. The error for a missing
// file matches [os.ErrNotExist].
func ReadToken(file string, getenv func(string) string) (t enroll.Token, found bool, err error) {
	switch file {
	case "":
		return ReadTokenFrom(strings.NewReader(getenv(TokenVariable)), TokenVariable)
	case "-":
		return ReadTokenFrom(os.Stdin, "standard input")
	}
	f, err := os.Open(file)
	if err != nil {
		if looksLikeToken(file) { // err would quote the secret
			return t, false, errTokenAsFile
		}
		return t, false, fmt.Errorf("cannot read the enrollment token: %w", err)
	}
	defer func() { _ = f.Close() }()
	return ReadTokenFrom(f, file)
}

// looksLikeToken reports whether s is long enough to hold part of a secret, and starts as a token.
func looksLikeToken(s string) bool {
	_, err := enroll.ParseToken(unwrap(s))
	return len(s) > 50 && !strings.ContainsAny(s, `/\`) && !errors.Is(err, enroll.ErrNotToken)
}

// ReadTokenFrom is like [ReadToken] for a reader. Its errors start with source.
func ReadTokenFrom(r io.Reader, source string) (t enroll.Token, found bool, err error) {
	b, err := io.ReadAll(io.LimitReader(r, maxTokenFile))
	if err != nil {
		return t, false, fmt.Errorf("cannot read the enrollment token: %w", err)
	}
	text, err := textfile.Text(b)
	if err == nil {
		if text = unwrap(text); text == "" {
			return t, false, nil
		}
		t, err = enroll.ParseToken(text)
	}
	if err != nil {
		return t, false, fmt.Errorf("%s: %w", source, err)
	}
	return t, true, nil
}

// unwrap removes the white space and quotes that editors, mail and environment files add.
func unwrap(text string) string { return strings.Trim(strings.Join(strings.Fields(text), ""), `"'`) }
