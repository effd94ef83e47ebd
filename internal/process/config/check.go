package config

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
)

// CheckListen returns an error if this host cannot listen on a flag's host:port. It does not use the
// port, so it works beside a running daemon.
func CheckListen(flag, address string) error {
	at, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return fmt.Errorf("--%s: %w", flag, err)
	}
	at.Port = 0
	l, err := net.ListenTCP("tcp", at)
	if err != nil {
		return fmt.Errorf("--%s: cannot listen on %s (%w): use one of this host's addresses", flag, address, errors.Unwrap(err))
	}
	return l.Close()
}

// unitLogs is the directory that systemd creates when a packaged unit starts.
const unitLogs = "/var/log/muster"

// CheckOutputs returns an error for each log file whose directory does not exist.
func (l Log) CheckOutputs() error {
	var errs []error
	for _, name := range l.Outputs {
		if _, err := os.Stat(filepath.Dir(name)); errors.Is(err, fs.ErrNotExist) && !isStderr(name) && filepath.Dir(name) != unitLogs {
			errs = append(errs, fmt.Errorf("--log-outputs: the directory of %s does not exist: under systemd, use %s", name, unitLogs))
		}
	}
	return errors.Join(errs...)
}
