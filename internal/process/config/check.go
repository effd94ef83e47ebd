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
	errs  []error
	flags map[string]string // by listening address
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
	if other := c.flags[at.String()]; other != "" && at.Port != 0 {
		c.fail(flag, "--%s has the address %s too: choose another port", other, address)
	}
	if c.flags == nil {
		c.flags = map[string]string{}
	}
	c.flags[at.String()] = flag
	l, err := net.ListenTCP("tcp", at)
	switch {
	case err == nil:
		l.Close()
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
	dir := filepath.Dir(path)
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) && !slices.Contains(unitDirs, dir) {
		c.fail(flag, "the directory of %s does not exist", path)
	} else {
		c.Dir(flag, path)
	}
}

// Dir checks that the daemon can write to a directory, or create it with its parents.
func (c *HostCheck) Dir(flag, path string) {
	if slices.ContainsFunc(unitDirs, func(dir string) bool { return strings.HasPrefix(path+"/", dir+"/") }) {
		return
	}
	existing := path
	for _, err := os.Stat(existing); errors.Is(err, fs.ErrNotExist) && existing != filepath.Dir(existing); _, err = os.Stat(existing) {
		existing = filepath.Dir(existing)
	}
	if !isWritable(existing) {
		c.fail(flag, "this user cannot write to %s; a packaged unit also needs ReadWritePaths for it", existing)
	}
}

// Logs checks the files among the outputs of a log.
func (c *HostCheck) Logs(outputs []string) {
	for _, name := range outputs {
		if !isStderr(name) && name != "stdout" {
			c.File("log-outputs", name)
		}
	}
}
