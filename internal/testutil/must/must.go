// Package must stops a test at an unexpected error. It imports nothing of the product, so the tests
// of any package can use it.
//
// Prefer Do and Have, which fail only their own test. Get panics, which ends all the package's
// tests and skips the cleanups of those that run in parallel.
package must

import "errors"

// TB is the part of testing.TB that reports a failure.
type TB interface {
	Helper()
	Fatal(args ...any)
}

// Do fails the test if any of errs is not nil.
func Do(tb TB, errs ...error) {
	tb.Helper()
	if err := errors.Join(errs...); err != nil {
		tb.Fatal(err)
	}
}

// Have returns a function that fails the test if err is not nil, and otherwise returns v. Nothing
// is checked until that function is called:
//
//	data := must.Have(os.ReadFile(path))(t)
func Have[T any](v T, err error) func(TB) T {
	return func(tb TB) T {
		tb.Helper()
		Do(tb, err)
		return v
	}
}

// Get returns v, and panics if err is not nil.
func Get[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
