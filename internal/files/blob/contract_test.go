package blob_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/musterhq/muster/internal/files/blob"
)

// minPartSize is the smallest part that S3 accepts.
const minPartSize = 5 << 20

func open(t *testing.T, location string, o blob.Options) blob.Store {
	t.Helper()
	s, err := blob.Open(location, o)
	if err != nil {
		t.Fatal(err)
	}
	blob.SetPartSize(s, minPartSize)
	return s
}

func put(ctx context.Context, s blob.Store, name string, data []byte) error {
	return s.Put(ctx, name, bytes.NewReader(data), int64(len(data)))
}

func mustPut(t *testing.T, s blob.Store, name, data string) {
	t.Helper()
	if err := put(t.Context(), s, name, []byte(data)); err != nil {
		t.Fatal(err)
	}
}

func get(ctx context.Context, s blob.Store, name string) ([]byte, error) {
	r, err := s.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return io.ReadAll(r)
}

func wantList(t *testing.T, s blob.Store, prefix string, want ...blob.Object) {
	t.Helper()
	if got, err := s.List(t.Context(), prefix); err != nil || !slices.Equal(got, want) {
		t.Errorf("List(%q) = %v, %v; want %v", prefix, got, err, want)
	}
}

// callAll calls each method of s at once, and returns the errors by method.
func callAll(ctx context.Context, s blob.Store) map[string]error {
	var (
		errs [5]error
		wg   sync.WaitGroup
	)
	wg.Go(func() { errs[0] = put(ctx, s, "x", []byte("x")) })
	wg.Go(func() { errs[1] = put(ctx, s, "x", make([]byte, minPartSize+1)) })
	wg.Go(func() { _, errs[2] = get(ctx, s, "x") })
	wg.Go(func() { _, errs[3] = s.List(ctx, "") })
	wg.Go(func() { errs[4] = s.Delete(ctx, "x") })
	wg.Wait()
	return map[string]error{"Put": errs[0], "Put in parts": errs[1], "Get": errs[2], "List": errs[3], "Delete": errs[4]}
}

func random(size int) []byte {
	data := make([]byte, size)
	rand.NewChaCha8([32]byte{}).Read(data)
	return data
}

func TestFolderKeepsTheContract(t *testing.T) {
	t.Parallel()
	testContract(t, func(t *testing.T) blob.Store {
		return open(t, filepath.Join(t.TempDir(), "new", "archive"), blob.Options{})
	})
}

// testContract checks the behaviour that all stores share.
func testContract(t *testing.T, newStore func(*testing.T) blob.Store) {
	run := func(name string, test func(*testing.T, blob.Store)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, newStore(t))
		})
	}
	run("objects are replaced and read back", func(t *testing.T, s blob.Store) {
		const name = "a b/ü+%=#?.gz"
		for _, size := range []int{70_000, 0, minPartSize + 1, 1} {
			data := random(size + 1)
			if err := s.Put(t.Context(), name, bytes.NewReader(data), int64(size)); err != nil {
				t.Fatal(err)
			}
			if got, err := get(t.Context(), s, name); err != nil || !bytes.Equal(got, data[:size]) {
				t.Fatalf("read %d bytes, %v; want the %d that were put", len(got), err, size)
			}
			wantList(t, s, "", blob.Object{Name: name, Size: int64(size)})
		}
	})
	run("listings are recursive and sorted", func(t *testing.T, s blob.Store) {
		wantList(t, s, "")
		all := []blob.Object{{Name: "a-b", Size: 1}, {Name: "a/b/c", Size: 1}, {Name: "a/bc", Size: 1}, {Name: "a0", Size: 1}, {Name: "b", Size: 1}}
		for _, o := range slices.Backward(all) {
			mustPut(t, s, o.Name, "x")
		}
		wantList(t, s, "", all...)
		wantList(t, s, "a", all[:4]...)
		wantList(t, s, "a/", all[1:3]...)
		wantList(t, s, "a/b", all[1:3]...)
		wantList(t, s, "a/b/", all[1])
		wantList(t, s, "c/")
	})
	run("deleted objects are missing", func(t *testing.T, s blob.Store) {
		mustPut(t, s, "a/b", "x")
		for range 2 {
			if err := s.Delete(t.Context(), "a/b"); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := s.Get(t.Context(), "a/b"); !errors.Is(err, fs.ErrNotExist) || blob.IsPermanent(err) || !strings.Contains(err.Error(), "a/b") {
			t.Errorf("Get = %v, want a missing a/b", err)
		}
		wantList(t, s, "")
	})
	run("a failed put keeps the old object", func(t *testing.T, s blob.Store) {
		mustPut(t, s, "a", "old")
		for _, size := range []int{10, minPartSize + 10} {
			if err := s.Put(t.Context(), "a", bytes.NewReader(make([]byte, size-1)), int64(size)); err == nil {
				t.Errorf("Put of %d bytes from a shorter source succeeded", size)
			}
		}
		wantList(t, s, "", blob.Object{Name: "a", Size: 3})
	})
	run("names cannot leave the store", func(t *testing.T, s blob.Store) {
		for _, name := range []string{"", "../a", "/a", "a/", "a//b", "a/./b", `..\a`, ".a"} {
			_, getErr := s.Get(t.Context(), name)
			for _, err := range []error{getErr, put(t.Context(), s, name, nil), s.Delete(t.Context(), name)} {
				if !blob.IsPermanent(err) {
					t.Errorf("name %q: got %v, want a permanent error", name, err)
				}
			}
		}
	})
	run("calls end with their context", func(t *testing.T, s blob.Store) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		for method, err := range callAll(ctx, s) {
			if !errors.Is(err, context.Canceled) {
				t.Errorf("%s = %v, want context.Canceled", method, err)
			}
		}
	})
	run("deletes do not disturb puts beside them", func(t *testing.T, s blob.Store) {
		var wg sync.WaitGroup
		for i := range 2 {
			wg.Go(func() {
				name := fmt.Sprint("a/b/", i)
				for range 8 {
					if err := errors.Join(put(t.Context(), s, name, nil), s.Delete(t.Context(), name)); err != nil {
						t.Error(err)
					}
				}
			})
		}
		wg.Wait()
		wantList(t, s, "")
	})
}
