package backup

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"slices"
	"strings"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/internal/files/blob"
)

// A resultsError means that the results of verifications may not be read.
type resultsError struct{ error }

// A tolerantStore lists an archive without the results of verifications if it may not read them.
// Other users write those results, and must not be able to stop the backup by mistake.
type tolerantStore struct{ blob.Store }

func (s tolerantStore) List(ctx context.Context, prefix string) ([]blob.Object, error) {
	objects, err := s.Store.List(ctx, prefix)
	denied, ok := errors.AsType[*blob.DeniedError](err)
	switch {
	case !ok || slices.ContainsFunc(denied.Prefixes, func(p string) bool { return !isResult(p) }):
		return objects, err
	case isResult(prefix):
		return nil, resultsError{err}
	}
	return objects, nil
}

func (s tolerantStore) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	r, err := s.Store.Get(ctx, name)
	if isResult(name) && errors.Is(err, fs.ErrPermission) {
		err = resultsError{err}
	}
	return r, err
}

func isResult(name string) bool { return strings.HasPrefix(name, archive.VerifiedPrefix) }
