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
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/atomicfile"
	"github.com/musterhq/muster/internal/trustedexec"
	"github.com/musterhq/muster/sdk"
)

// install atomically replaces the destination file with data. It does nothing if the file already
// has that content and the configured mode and owner. It calls beforeRename after the new content
// has passed the configured check.
func (j *job) install(ctx context.Context, data []byte, read map[span][]sdk.KV, beforeRename func()) (changed bool, err error) {
	mode, uid, gid := cmp.Or(j.mode, 0o644), j.uid, j.gid
	switch info, err := os.Lstat(j.Dest); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return false, err
	case !info.Mode().IsRegular():
		return false, fmt.Errorf("%s is not a regular file: if it is a link, set dest to its target", j.Dest)
	default:
		oldUID, oldGID := owner(info)
		mode = cmp.Or(j.mode, info.Mode().Perm())
		if mode == info.Mode().Perm() && ownedBy(info, uid, gid) && info.Size() == int64(len(data)) {
			if old, err := os.ReadFile(j.Dest); err == nil && bytes.Equal(old, data) {
				return false, nil
			}
		}
		if uid < 0 && os.Geteuid() == 0 { // only root may change a file's owner
			uid = oldUID
		}
		if gid < 0 && mayUseGroup(oldGID) {
			gid = oldGID
		}
	}
	// The temporary file is hidden and has a different extension, so a directive such as "include
	// conf.d/*.conf" never matches it.
	temp := filepath.Join(filepath.Dir(j.Dest), "."+filepath.Base(j.Dest)+".muster-new")
	var checkErr error
	err = atomicfile.WriteFile(j.Dest, atomicfile.Options{
		Temp: temp,
		SetOwner: func(f atomicfile.OSFile) error {
			if err := setOwner(f, uid, gid); err != nil {
				return err
			}
			return f.Chmod(mode) // set here, because Options.Mode cannot be 0
		},
		BeforeRename: func() error {
			if checkErr = j.Check.run(ctx, j.Timeout, temp, redactor{j.parsed, read, data}); checkErr == nil {
				beforeRename()
			}
			return checkErr
		},
	}, data)
	switch {
	case checkErr != nil:
		return false, fmt.Errorf("the output failed its check and was not installed: %w", checkErr)
	case err != nil:
		return false, fmt.Errorf("cannot write the file: %w", err)
	}
	return true, nil
}

// setOwner changes the owner only if it differs, because a sandbox may forbid the call.
func setOwner(f atomicfile.OSFile, uid, gid int) error {
	info, err := f.Stat()
	if err != nil || ownedBy(info, uid, gid) {
		return err
	}
	return f.Chown(uid, gid)
}

func ownedBy(info fs.FileInfo, uid, gid int) bool {
	hasUID, hasGID := owner(info)
	return (uid < 0 || uid == hasUID) && (gid < 0 || gid == hasGID)
}

func mayUseGroup(gid int) bool {
	groups, _ := os.Getgroups()
	return os.Geteuid() == 0 || slices.Contains(groups, gid)
}

// run runs the command, if there is one, for the file at path. If the command fails, the error
// includes the start of its output. Values that the template read are hidden in that output.
func (c Command) run(ctx context.Context, timeout time.Duration, path string, redact redactor) error {
	if len(c) == 0 {
		return nil
	}
	argv := make([]string, len(c))
	for i, arg := range c {
		argv[i] = strings.ReplaceAll(arg, pathMark, path)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	out, err := trustedexec.Run(ctx, argv)
	if err == nil {
		return nil
	}
	if out = strings.Join(strings.Fields(redact.commandOutput(out)), " "); out != "" {
		out = ": " + probe.Clip(out, 500)
	}
	return fmt.Errorf("%s: %w%s", argv[0], err, out)
}
