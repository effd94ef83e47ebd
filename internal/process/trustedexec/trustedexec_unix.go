//go:build unix

package trustedexec

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
)

const maxLinks = 40

// checkRootOwned resolves path as the kernel does, and checks that only root can modify each
// directory, link and file along it.
func checkRootOwned(path string) error {
	if !filepath.IsAbs(path) {
		wd, err := os.Getwd()
		if err != nil {
			return err
		}
		// Do not clean the path: if "link" is a symbolic link, "link/.." is the parent of its
		// target.
		path = wd + "/" + path
	}
	dir, rest, links := "/", strings.Split(path, "/"), 0
	for len(rest) > 0 {
		at := filepath.Join(dir, rest[0])
		rest = rest[1:]
		info, err := os.Lstat(at)
		if err != nil {
			return err
		}
		if stat, ok := info.Sys().(*syscall.Stat_t); !ok || stat.Uid != 0 {
			return fmt.Errorf("%s is not owned by root", at)
		}
		if info.Mode()&fs.ModeSymlink == 0 {
			if sticky := info.IsDir() && info.Mode()&fs.ModeSticky != 0; info.Mode()&0o022 != 0 && !sticky {
				return fmt.Errorf("%s is writable by users other than root", at)
			}
			dir = at
			continue
		}
		target, err := os.Readlink(at)
		if err != nil {
			return err
		}
		if links++; links > maxLinks {
			return fmt.Errorf("%s: %w", path, syscall.ELOOP)
		}
		if filepath.IsAbs(target) {
			dir = "/"
		}
		rest = append(strings.Split(target, "/"), rest...)
	}
	return nil
}

func setProcessGroup(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
}
