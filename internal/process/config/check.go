package config

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// A HostCheck finds the settings that are valid, but would not work on this host. It changes nothing,
// and works beside a running daemon. The zero value is ready to use.
type HostCheck struct {
	// Sandbox lists the only paths that the daemon's unit lets it write to. If it is nil, there is no limit.
	Sandbox []string

	errs      []error
	listeners []checkedListener
	dirs      []string // the directories that the daemon creates
}

type checkedListener struct {
	flag string
	at   *net.TCPAddr
}

// overlaps reports whether two listeners on one port would conflict.
func overlaps(a, b net.IP) bool {
	return a == nil || b == nil || a.IsUnspecified() || b.IsUnspecified() || a.Equal(b)
}

// Err returns the errors so far.
func (c *HostCheck) Err() error { return errors.Join(c.errs...) }

func (c *HostCheck) fail(flag, format string, args ...any) {
	c.errs = append(c.errs, fmt.Errorf("--%s: "+format, append([]any{flag}, args...)...))
}

// Listen checks a flag's host:port.
func (c *HostCheck) Listen(flag, address string) {
	at, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		c.fail(flag, "%w", err)
		return
	}
	for _, other := range c.listeners {
		if at.Port != 0 && at.Port == other.at.Port && overlaps(at.IP, other.at.IP) {
			c.fail(flag, "--%s has the address %s too: choose another port", other.flag, address)
		}
	}
	c.listeners = append(c.listeners, checkedListener{flag, at})
	l, err := net.ListenTCP("tcp", at)
	switch {
	case err == nil:
		_ = l.Close() // it has accepted nothing
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		c.fail(flag, "cannot listen on %s: use one of this host's addresses", address)
	case isTaken(at): // other causes are the running daemon, and a low port, which the units may use
		c.fail(flag, "%s is in use by another program: choose another address or port", address)
	}
}

// unitDirs lists the directories that systemd creates when a packaged unit starts.
var unitDirs = []string{"/var/log/muster", "/var/lib/muster", "/var/lib/muster-agent", "/run/muster-agent"}

// File checks that the daemon can create a file, or write to it if it exists.
func (c *HostCheck) File(flag, path string) {
	if err := c.checkFile(path); err != nil {
		c.fail(flag, "%w", err)
	}
}

// Replaceable returns an error if the daemon can neither write to a file nor replace it.
func (c *HostCheck) Replaceable(path string) error {
	if err := c.checkFile(path); err != nil && c.checkFile(path+".new") != nil {
		return err
	}
	return nil
}

// Dir checks that the daemon can write to a directory, or create it with its parents. Later checks
// assume that the directory exists.
func (c *HostCheck) Dir(flag, path string) {
	c.dirs = append(c.dirs, absolute(path))
	if err := c.checkWritable(path); err != nil {
		c.fail(flag, "%w", err)
	}
}

func (c *HostCheck) checkFile(path string) error {
	dir := filepath.Dir(absolute(path))
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) && !slices.Contains(slices.Concat(unitDirs, c.dirs), dir) {
		return fmt.Errorf("the directory of %s does not exist", path)
	}
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		return fmt.Errorf("%s is a directory", path)
	}
	return c.checkWritable(path)
}

func (c *HostCheck) checkWritable(path string) error {
	path = absolute(path)
	existing := path
	for _, err := os.Stat(existing); errors.Is(err, fs.ErrNotExist) && existing != filepath.Dir(existing); _, err = os.Stat(existing) {
		existing = filepath.Dir(existing)
	}
	resolved := path
	if target, err := filepath.EvalSymlinks(existing); err == nil {
		resolved = filepath.Join(target, strings.TrimPrefix(path, existing))
	}
	switch {
	case c.Sandbox != nil && !isBelow(path, c.Sandbox) && !isBelow(resolved, c.Sandbox):
		return fmt.Errorf("the unit cannot keep files at %s: choose another path, or add its directory to ReadWritePaths= with 'systemctl edit'", path)
	case !isBelow(resolved, unitDirs) && !isWritable(existing):
		return fmt.Errorf("this user cannot write to %s", existing)
	}
	return nil
}

// IsPackaged reports whether a file of settings is in the directory that the packaged units read.
func IsPackaged(file string) bool {
	return file != "" && isBelow(absolute(file), []string{"/etc/muster"})
}

func absolute(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
}

// isBelow reports whether path is one of dirs, or is inside one.
func isBelow(path string, dirs []string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool {
		return strings.HasPrefix(filepath.Clean(path)+"/", strings.TrimSuffix(dir, "/")+"/")
	})
}

// Logs checks the files among the outputs of a log.
func (c *HostCheck) Logs(outputs []string) {
	for _, name := range outputs {
		if !isStderr(name) && name != "stdout" {
			c.File("log-outputs", name)
		}
	}
}
