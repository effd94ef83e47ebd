package ctl

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/term"
)

// askPassword asks for the password of --user.
func askPassword(v *invocation) (string, error) {
	password, err := askSecret(v, bufio.NewReader(v.in), "Password: ")
	if err != nil {
		return "", &failure{
			code: exitError, text: fmt.Sprintf("no password for --user %s: %v", v.g.user, err),
			hint: "give --user NAME:PASSWORD, --password or ETCDCTL_PASSWORD", cause: err,
		}
	}
	return password, nil
}

// askSecret reads a line of the invocation's input by way of in.
func askSecret(v *invocation, in *bufio.Reader, prompt string) (string, error) {
	return AskSecret(v.in, in, v.err, prompt)
}

// AskSecret reads a line of stdin by way of in, without showing it if that is a terminal.
func AskSecret(stdin io.Reader, in *bufio.Reader, out io.Writer, prompt string) (string, error) {
	fmt.Fprint(out, prompt)
	if f, ok := stdin.(*os.File); ok && isTerminal(f) {
		secret, err := term.ReadPassword(int(f.Fd()))
		fmt.Fprintln(out)
		return string(secret), err
	}
	line, err := in.ReadString('\n')
	if err != nil && (!errors.Is(err, io.EOF) || line == "") {
		return "", err
	}
	return strings.TrimRight(strings.TrimPrefix(line, "\uFEFF"), "\r\n"), nil // a file may begin with a mark
}

// isTerminal tells whether a reader or writer is a terminal.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}
