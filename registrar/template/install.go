package template

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/process/trustedexec"
	"github.com/musterhq/muster/sdk"
)

// install makes data the content of the destination file. It does nothing if the file already has
// that content and the configured mode and owner. It calls beforeChange after the new content has
// passed the configured check.
//
// The file is replaced atomically, unless that is impossible, would lock out the file's reader, or
// is disabled by File.InPlace. It is then overwritten.
func (j *job) install(ctx context.Context, data []byte, beforeChange func()) (changed bool, err error) {
	return j.installIf(ctx, data, nil, func() bool { beforeChange(); return true })
}

// verify goes through an installation of data up to the point where the destination would change.
func (j *job) verify(ctx context.Context, data []byte, read map[span][]sdk.KV) error {
	_, err := j.installIf(ctx, data, read, func() bool { return false })
	return err
}

// installUnchecked installs content that has passed the check or has been in use, and makes the
// command due.
func (w *worker) installUnchecked(ctx context.Context, data []byte) (changed bool, err error) {
	j := w.job
	j.Check = nil
	if j.loadErr != nil {
		j.uid, j.gid = -1, -1 // they may be unknown
	}
	return j.install(ctx, data, w.markReloadDue)
}

// holds reports whether the destination has the content data, and the configured mode and owner.
func (j *job) holds(data []byte) bool {
	info, err := os.Lstat(j.Dest)
	if err != nil || !info.Mode().IsRegular() || info.Size() != int64(len(data)) ||
		j.mode != 0 && j.mode != info.Mode().Perm() || j.loadErr == nil && !ownedBy(info, j.uid, j.gid) {
		return false
	}
	content, err := os.ReadFile(j.Dest)
	return err == nil && bytes.Equal(content, data)
}

var errNotWanted = errors.New("the installation was called off")

// installIf is like install, but leaves the destination alone unless proceed returns true.
func (j *job) installIf(ctx context.Context, data []byte, read map[span][]sdk.KV, proceed func() bool) (bool, error) {
	old, err := os.Lstat(j.Dest)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		old = nil
	case err != nil:
		return false, err
	case !old.Mode().IsRegular():
		return false, fmt.Errorf("%s is not a regular file: if it is a link, set dest to its target", j.Dest)
	case j.holds(data):
		return false, nil
	}
	var checkErr error
	approved := false
	approve := func(path string) error {
		if checkErr = j.Check.run(ctx, j.Timeout, path, redactor{j.parsed, read, data}); checkErr == nil {
			approved = true
			if !proceed() {
				checkErr = errNotWanted
			}
		}
		return checkErr
	}
	inPlace := j.InPlace && old != nil
	if !inPlace {
		err = j.replace(old, data, approve)
		inPlace = checkErr == nil && old != nil && (errors.Is(err, errLocksOut) || errors.Is(err, syscall.EBUSY) || readOnly(err) && writable(j.Dest, old))
	}
	if inPlace {
		err = nil
		if !approved {
			err = j.withCandidate(data, approve)
		}
		if err == nil {
			err = j.overwrite(old, data)
		}
	}
	switch {
	case errors.Is(checkErr, errNotWanted):
		return false, nil
	case checkErr != nil:
		return false, fmt.Errorf("the output failed its check and was not installed: %w", checkErr)
	case inPlace && readOnly(err):
		return false, fmt.Errorf("cannot overwrite the file: %w: let the agent's user write to it, and do not mount it read-only (under systemd, see ReadWritePaths=)", err)
	case errors.Is(err, syscall.EROFS):
		return false, fmt.Errorf("cannot write the file: %w: under systemd, add its directory to ReadWritePaths= in the agent's unit", err)
	case err != nil:
		return false, fmt.Errorf("cannot write the file: %w", err)
	}
	return true, nil
}

// tempPath returns the path of the temporary file. It is hidden and has a different extension, so a
// directive such as "include conf.d/*.conf" never matches it.
func (j *job) tempPath() string {
	return filepath.Join(filepath.Dir(j.Dest), "."+filepath.Base(j.Dest)+".muster-new")
}

// errLocksOut means that the destination must be overwritten, because a new file would have an owner
// or group that locks out its reader.
var errLocksOut = errors.New("a new file cannot have the owner and group of the old one")

// replace renames a new file over the destination, which old describes if it exists. It first calls
// approve with the new file's path.
func (j *job) replace(old fs.FileInfo, data []byte, approve func(path string) error) error {
	setAttributes := func(f atomicfile.OSFile) error {
		if err := setOwner(f, j.uid, j.gid); err != nil {
			return err
		}
		if old == nil {
			return f.Chmod(cmp.Or(j.mode, j.defaultMode()))
		}
		// Only root may change the owner, but a member of the group may change the group. The
		// caller reports what could not be kept.
		mode, want := cmp.Or(j.mode, old.Mode().Perm()), j.wantedOwner(idsOf(old))
		_, _ = setOwner(f, -1, want.GID), setOwner(f, want.UID, -1)
		if info, err := f.Stat(); err == nil && mode == old.Mode().Perm() && want == idsOf(old) &&
			(ownerChange{want, idsOf(info)}).locksOut(mode) && writable(j.Dest, old) {
			return errLocksOut
		}
		return f.Chmod(mode) // set here, because Options.Mode cannot be 0
	}
	temp := j.tempPath()
	return atomicfile.WriteFile(j.Dest, atomicfile.Options{Temp: temp, SetOwner: setAttributes, BeforeRename: func() error { return approve(temp) }}, data)
}

// setOwner changes the owner only if it differs, because a sandbox may forbid the call.
func setOwner(f atomicfile.OSFile, uid, gid int) error {
	info, err := f.Stat()
	if err != nil || ownedBy(info, uid, gid) {
		return err
	}
	if err := f.Chown(uid, gid); err != nil {
		if !ownedBy(info, uid, -1) {
			return fmt.Errorf("%w: only root may set another user: set the template's group or perms instead", err)
		}
		return fmt.Errorf("%w: add the agent's user to the group (SupplementaryGroups= in its unit), "+
			"or set the template's perms instead of its group", err)
	}
	return nil
}

func ownedBy(info fs.FileInfo, uid, gid int) bool {
	hasUID, hasGID := owner(info)
	return (uid < 0 || uid == hasUID) && (gid < 0 || gid == hasGID)
}

// run runs the command, if there is one, for the file at path. If the command fails, the error
// includes the start of its output. Values that the template read are hidden in that output.
func (c Command) run(ctx context.Context, timeout time.Duration, path string, redact ...redactor) error {
	if len(c) == 0 {
		return nil
	}
	argv := c.expand(path)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	out, err := trustedexec.Run(ctx, argv)
	if err == nil {
		return nil
	}
	if out = strings.Join(strings.Fields(hideSecrets(out, redact...)), " "); out != "" {
		out = ": " + probe.Clip(out, 500)
	}
	return fmt.Errorf("%s: %w%s", argv[0], err, out)
}

// expand returns the program and its arguments for the file at path.
func (c Command) expand(path string) []string {
	argv := make([]string, len(c))
	for i, arg := range c {
		argv[i] = strings.ReplaceAll(arg, pathMark, path)
	}
	return argv
}
