package ctl

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"unicode/utf8"

	"golang.org/x/term"

	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/internal/files/textfile"
)

// askPassword prompts for the password of --user.
func askPassword(v *invocation) (string, error) {
	password, err := AskSecret(v.in, bufio.NewReader(v.in), v.err, "Password: ")
	if err != nil {
		return "", &failure{
			code: exitError, text: fmt.Sprintf("no password for --user %s: %v", v.g.user, err),
			hint: "specify the password with --user NAME:PASSWORD, --password or ETCDCTL_PASSWORD", cause: err,
		}
	}
	return password, nil
}

// AskSecret writes prompt to out and reads one line. The second argument must be a buffered reader
// of stdin. If stdin is a terminal, the input is not echoed.
func AskSecret(stdin io.Reader, in *bufio.Reader, out io.Writer, prompt string) (string, error) {
	if f, ok := stdin.(*os.File); ok && terminal.Is(f) {
		state, err := term.MakeRaw(int(f.Fd()))
		if err != nil {
			return "", err
		}
		fmt.Fprint(out, prompt)
		secret, err := readRawLine(in)
		_ = term.Restore(int(f.Fd()), state) // fails only if the terminal is gone
		fmt.Fprintln(out)
		if errors.As(err, new(signaled)) {
			interruptGroup()
		}
		return secret, err
	}
	fmt.Fprint(out, prompt)
	line, err := in.ReadString('\n')
	if err != nil && (!errors.Is(err, io.EOF) || line == "") {
		return "", err
	}
	source := []byte(line)
	line = strings.TrimRight(string(textfile.Decode(source)), "\r\n")
	if textfile.HasReplacement(line, source) { // other bytes may be those of an export's passphrase
		return "", fmt.Errorf("standard input: %w", textfile.ErrNotUTF8)
	}
	return line, nil
}

// readRawLine reads a line from a terminal in raw mode, with the usual editing keys. It replaces
// term.ReadPassword, which ignores Ctrl-D and leaves echo disabled after Ctrl-C.
func readRawLine(in *bufio.Reader) (string, error) {
	var line []byte
	for {
		c, err := in.ReadByte()
		if err != nil {
			return "", err
		}
		switch c {
		case '\r', '\n':
			return string(line), nil
		case 0x03: // Ctrl-C
			return "", signaled{syscall.SIGINT}
		case 0x04: // Ctrl-D
			if len(line) == 0 {
				return "", io.EOF
			}
		case '\b', 0x7f:
			_, size := utf8.DecodeLastRune(line)
			line = line[:len(line)-size]
		case 0x15: // Ctrl-U
			line = nil
		case 0x17: // Ctrl-W
			line = line[:bytes.LastIndexByte(bytes.TrimRight(line, " "), ' ')+1]
		default:
			line = append(line, c)
		}
	}
}
