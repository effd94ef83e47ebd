package statefile

import (
	"bytes"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
)

func newFile(t *testing.T) (*File, *bytes.Buffer) {
	log := new(bytes.Buffer)
	return &File{Path: filepath.Join(t.TempDir(), "state"), Loss: "it is lost", Log: slog.New(slog.NewTextHandler(log, nil))}, log
}

func accept([]byte) error { return nil }

func TestADamagedFileIsReportedUntilItIsDeleted(t *testing.T) {
	for suffix, want := range map[string]string{"": Damaged, Unusable: Unusable} {
		f, _ := newFile(t)
		f.Suffix = suffix
		must.Do(t, f.Save([]byte("old")))
		invalid := errors.New("invalid")
		if err := f.Load(func([]byte) error { return invalid }); !errors.Is(err, invalid) {
			t.Errorf("Load returned %v", err)
		}
		restarted := &File{Path: f.Path, Loss: f.Loss, Log: f.Log, Suffix: suffix}
		if err := restarted.Load(accept); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("after a restart, Load returned %v", err)
		}
		if kept, _ := os.ReadFile(f.Path + want); string(kept) != "old" || len(restarted.Problems()) != 1 {
			t.Errorf("set aside %q, with the problems %q", kept, restarted.Problems())
		}
		must.Do(t, os.Remove(f.Path+want), f.SaveIfChanged([]byte("old")), f.Load(accept))
		if problems := f.Problems(); problems != nil {
			t.Errorf("the problems are %q", problems)
		}
	}
}

func TestFailedWritesAreLoggedOnceAndRetried(t *testing.T) {
	for _, removeOutdated := range []bool{false, true} {
		f, log := newFile(t)
		f.RemoveOutdated = removeOutdated
		must.Do(t, os.WriteFile(f.Path, []byte("a"), 0o600), f.Load(accept), os.MkdirAll(
			filepath.Join(f.Path+".tmp", "x"), 0o700,
		))
		must.Do(t, f.SaveIfChanged([]byte("a"))) // a write would fail
		for _, content := range []string{"b", "b", "a"} {
			if f.SaveIfChanged([]byte(content)) == nil || f.Err() == nil {
				t.Errorf("saving %q succeeded", content)
			}
		}
		if _, err := os.Stat(f.Path); (err != nil) != removeOutdated || strings.Count(log.String(), "\n") != 1 {
			t.Errorf("RemoveOutdated is %v: Stat returned %v, and the log is %q", removeOutdated, err, log)
		}
		must.Do(t, os.RemoveAll(f.Path+".tmp"), f.SaveIfChanged([]byte("a")), f.Err(), f.Load(accept))
		must.Do(t, f.Remove(), f.Remove(), f.SaveIfChanged([]byte("a")), f.Load(accept))
	}
}

func TestTheZeroFileStoresNothing(t *testing.T) {
	var f File
	must.Do(t, f.Save(nil), f.SaveIfChanged(nil), f.Remove(), f.Err())
	if err := f.Load(accept); !errors.Is(err, fs.ErrNotExist) || f.Problems() != nil {
		t.Errorf("Load returned %v, and the problems are %q", err, f.Problems())
	}
}
