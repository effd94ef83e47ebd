package harness

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	shared "github.com/musterhq/muster/internal/testutil/must"
)

// Must returns a function that fails the test if err is not nil and otherwise returns v. The
// tests of released versions call must.Have in this form, which hides the package's name here.
func Must[T any](t *testing.T) func(v T, err error) T {
	return func(v T, err error) T {
		t.Helper()
		return shared.Have(v, err)(t)
	}
}

// RequireError reports an error unless err is want, with the same description as in etcd.
func RequireError(t *testing.T, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) || rpctypes.ErrorDesc(err) != rpctypes.ErrorDesc(want) {
		t.Errorf("%s: error %v (%T), want %v", what, err, err, want)
	}
}

// WantText reports each of wants that text lacks. Unlike RequireText, it lets the test continue.
func WantText(t *testing.T, text string, wants ...string) {
	t.Helper()
	for _, want := range wants {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing from:\n%s", want, text)
		}
	}
}

// RequireText stops the test unless text contains all of wants.
func RequireText(t *testing.T, text string, wants ...string) {
	t.Helper()
	for _, want := range wants {
		if !strings.Contains(text, want) {
			t.Fatalf("want %q in:\n%s", want, text)
		}
	}
}

// Median returns the median of d, which must not be empty.
func Median(d []time.Duration) time.Duration { return slices.Sorted(slices.Values(d))[len(d)/2] }

// Either returns a if first is true, and otherwise b.
func Either[F any](first bool, a, b F) F {
	if first {
		return a
	}
	return b
}

// ErrorOf returns the error of a call with two results.
func ErrorOf[T any](_ T, err error) error { return err }
