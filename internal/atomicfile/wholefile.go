// Package atomicfile replaces a file so that, whenever the power goes, either the old one is there or the new one.
//
// [Replace] may be called from any goroutine, by one at a time for each file.
package atomicfile

import (
	"bufio"
	"errors"
	"io"
	"os"
	"path/filepath"
	"runtime"
)

// Replace writes a file that its owner alone may read: beside the old one, which it takes the place of once the disk has it.
func Replace(path string, write func(io.Writer) error) error {
	fresh := path + ".tmp"
	if err := create(fresh, write); err != nil {
		return errors.Join(err, gone(fresh))
	}
	if err := os.Rename(fresh, path); err != nil {
		return errors.Join(err, gone(fresh))
	}
	return syncFolder(filepath.Dir(path))
}

func gone(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

func create(path string, write func(io.Writer) error) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	w := bufio.NewWriterSize(f, 64<<10)
	if err = write(w); err == nil {
		err = w.Flush()
	}
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// syncFolder makes a new name last. Windows has no such call, and a journal of names.
func syncFolder(path string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	folder, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(folder.Sync(), folder.Close())
}
