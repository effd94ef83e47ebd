// Package trustedexec runs commands from configuration files. Only a file that root controls may
// specify a command. ReadFile reports whether a file qualifies, and Run runs a command without a
// shell.
package trustedexec

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/process/reaper"
)

const (
	maxFile   = 4 << 20
	maxOutput = 4 << 10
)

// File is the content of a configuration file.
type File struct {
	Data []byte
	// Untrusted is nil if only root can change the file. Otherwise it explains why other users can
	// change it.
	Untrusted error
}

// ReadFile reads a file of at most 4 MiB.
func ReadFile(path string) (File, error) {
	// Check the path before opening the file. If the check passes, only root can change what the
	// path refers to between the check and the open.
	untrusted := checkRootOwned(path)
	f, err := os.Open(path)
	if err != nil {
		return File{}, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxFile+1))
	if len(data) > maxFile {
		return File{}, fmt.Errorf("%s is larger than 4 MiB: split it", path)
	}
	return File{data, untrusted}, err
}

// Run runs a command and returns the first 4 KiB of its output. An exit code other than 0 is an
// *exec.ExitError. When ctx ends, the command's process group is killed. The command doesn't
// inherit Muster's environment variables, which may hold a password.
func Run(ctx context.Context, argv []string) (string, error) {
	if len(argv) == 0 {
		return "", errors.New("the command is empty")
	}
	var out limitedBuffer
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay, cmd.Env = &out, &out, time.Second, []string{}
	for _, v := range os.Environ() {
		if !strings.HasPrefix(v, "MUSTER") && !strings.HasPrefix(v, "ETCD") && !strings.HasPrefix(v, "NOTIFY_SOCKET=") {
			cmd.Env = append(cmd.Env, v)
		}
	}
	setProcessGroup(cmd)
	err := reaper.Run(cmd)
	switch {
	case errors.Is(err, exec.ErrWaitDelay):
		// the command succeeded, but a daemon that it started holds its output open
		err = nil
	case err != nil && ctx.Err() != nil:
		err = fmt.Errorf("%s was killed: %w", argv[0], ctx.Err())
	}
	return strings.ToValidUTF8(string(out), ""), err
}

// A limitedBuffer keeps the first maxOutput bytes written to it.
type limitedBuffer []byte

func (h *limitedBuffer) Write(p []byte) (int, error) {
	*h = append(*h, p[:min(len(p), maxOutput-len(*h))]...)
	return len(p), nil
}
