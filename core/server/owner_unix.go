//go:build unix

package server

import (
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/base/termescape"
)

// OwnerProblem describes a file in the data directory that this process cannot use because another user
// owns it, and gives the remedy. It returns "" if there is none.
func (c *Config) OwnerProblem() string {
	dirs, self := memberDirs(c.dataDir()), os.Geteuid()
	path := firstForeign(dirs)
	if path == "" {
		return ""
	}

	problem := fmt.Sprintf("%s belongs to the user %s, but this process runs as %s: ",
		path, userName(ownerOf(path)), userName(self))
	_, lockErr := os.Stat(filepath.Join(dirs[0], datadir.Lock))
	switch owner := ownerOf(dirs[0]); {
	case os.IsNotExist(lockErr) && !c.hasData():
		// The directory may hold anything, so its owner must not be changed recursively.
		return problem + "set --data-dir to a directory that this user owns"
	case owner != 0 && owner != self:
		return problem + "start the member as " + userName(owner) + ", who owns its data directory"
	}
	return problem + "if that is this member's data, run " + chownCommand(self, dirs) + " as root"
}

// warnOfRoot warns if root is about to write to the data of another user's member.
func (c *Config) warnOfRoot() {
	dirs := memberDirs(c.dataDir())
	owner := ownerOf(dirs[0])
	if os.Geteuid() != 0 || owner == 0 || !c.hasData() {
		return
	}
	c.Logger.Warn("running as root, but the data directory belongs to a user who cannot use the files that root writes",
		"data-dir", dirs[0], "owner", userName(owner),
		"remedy", "before that user starts the member again, run "+chownCommand(owner, dirs))
}

// memberDirs returns the data directory, followed by the log's if that is elsewhere. It resolves
// symbolic links, which chown -R does not follow.
func memberDirs(dataDir string) []string {
	if abs, err := filepath.Abs(dataDir); err == nil {
		dataDir = abs
	}
	if target, err := filepath.EvalSymlinks(dataDir); err == nil {
		dataDir = target
	}

	log := filepath.Join(dataDir, datadir.Log)
	if target, err := filepath.EvalSymlinks(log); err == nil && target != log {
		return []string{dataDir, target}
	}
	return []string{dataDir}
}

// firstForeign returns the first path in dirs that another user owns and this process cannot use.
func firstForeign(dirs []string) (found string) {
	for _, dir := range dirs {
		_ = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
			switch {
			case found != "":
				return fs.SkipAll
			case err != nil || entry.Name() == "lost+found":
				return fs.SkipDir
			case ownerOf(path) != os.Geteuid() && os.IsPermission(unix.Access(path, unix.R_OK|unix.W_OK)):
				found = path
			}
			return nil
		})
	}
	return found
}

// ownerOf returns the ID of a file's owner, or that of this process's user if it is unknown.
func ownerOf(path string) int {
	if info, err := os.Lstat(path); err == nil {
		if stat, ok := info.Sys().(*syscall.Stat_t); ok {
			return int(stat.Uid)
		}
	}
	return os.Geteuid()
}

func userName(id int) string {
	if u, err := user.LookupId(strconv.Itoa(id)); err == nil {
		return u.Username
	}
	return strconv.Itoa(id)
}

func chownCommand(owner int, dirs []string) string {
	var command strings.Builder
	command.WriteString("chown -R " + termescape.ShellWord(userName(owner)))
	for _, dir := range dirs {
		command.WriteString(" " + termescape.ShellWord(dir))
	}
	return "`" + command.String() + "`"
}
