package cachefile

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/sdk"
)

func written(t *testing.T) (path string, head Head, keys []sdk.KV) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "copy")
	keys = []sdk.KV{
		{Key: "/a/1", Value: []byte("one\n\x00"), CreateRevision: 3, ModRevision: 7, Version: 2, Lease: 99},
		{Key: "/a/2", ModRevision: 8},
	}
	head = Head{Prefix: "/a/", Revision: 9, Time: time.Date(2026, 12, 1, 9, 30, 0, 5, time.UTC), Keys: len(keys)}
	if _, err := Write(path, head, slices.Values(keys)); err != nil {
		t.Fatal(err)
	}
	return path, head, keys
}

func TestFileRoundTripsAndIsPrivate(t *testing.T) {
	path, head, keys := written(t)
	head.Version = version
	gotHead, got, err := Read(path, "/a/")
	if err != nil || gotHead != head || !reflect.DeepEqual(got, keys) {
		t.Errorf("got %+v, %+v, %v", gotHead, got, err)
	}
	info, err := os.Stat(path)
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("mode %v, %v", info.Mode(), err)
	}
}

func TestModifiedFileIsRejected(t *testing.T) {
	path, _, _ := written(t)
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	refused := func(what string, i int, data []byte) {
		t.Helper()
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, keys, err := Read(path, "/a/"); !errors.Is(err, ErrUnusable) || keys != nil {
			t.Errorf("%s %d: got %v, %v", what, i, keys, err)
		}
	}
	for i := range whole {
		refused("cut off after byte", i, whole[:i])
		flipped := slices.Clone(whole)
		flipped[i] ^= 1 << (i % 8)
		refused("a bit is wrong in byte", i, flipped)
	}
	refused("longer by byte", 1, append(slices.Clone(whole), 0))
	refused("another version", 2, []byte(strings.Replace(string(whole), `"copy":1`, `"copy":2`, 1)))
	if err := os.WriteFile(path, whole, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, _, err := Read(path, "/b/"); !errors.Is(err, ErrUnusable) {
		t.Errorf("of other keys: %v", err)
	}
	if _, _, err := Read(filepath.Dir(path), "/a/"); !errors.Is(err, ErrUnusable) {
		t.Errorf("a folder: %v", err)
	}
}
