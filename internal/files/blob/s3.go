package blob

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// A bucket stores objects under a prefix of an S3 bucket.
type bucket struct {
	caller
	routes   []*minio.Core              // a client for each way in which the server may address the bucket
	client   atomic.Pointer[minio.Core] // the one that works, once that is known
	keys     *credentials.Credentials
	keysHelp string // what to check if there are no keys, or the server rejects them
	name     string
	prefix   string // empty, or ends in a slash
	partSize int64
	endpoint string
	// deletesBegun and deletesEnded count the calls of Delete.
	deletesBegun, deletesEnded atomic.Int64
}

func (b *bucket) String() string { return strings.TrimSuffix("s3://"+b.name+"/"+b.prefix, "/") }

// begin prepares a call. The caller must stop the watchdog, even if there is an error.
func (b *bucket) begin(ctx context.Context) (context.Context, *watchdog, error) {
	// The client would fetch the keys itself, but could not be interrupted while it does.
	err := b.call(ctx, func(ctx context.Context, _ *watchdog) error {
		_, err := b.keys.GetWithContext(&credentials.CredContext{Context: ctx})
		return err
	})
	if err != nil {
		err = keysError{err}
	}
	ctx, dog := startWatchdog(ctx, b.timeout)
	if err == nil {
		err = b.chooseRoute(ctx)
	}
	return ctx, dog, err
}

func (b *bucket) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if err := checkName(name); err != nil {
		return nil, err
	}
	ctx, dog, err := b.begin(ctx)
	var body io.ReadCloser
	if err == nil {
		body, _, _, err = b.client.Load().GetObject(ctx, b.name, b.prefix+name, minio.GetObjectOptions{})
	}
	if err != nil {
		defer dog.stop()
		return nil, b.explain(ctx, "read", name, err)
	}
	dog.pause()
	return &download{ctx, dog, b, name, body}, nil
}

// A download is an open object. Its watchdog runs only during reads, so the caller may be slow.
type download struct {
	ctx    context.Context
	dog    *watchdog
	bucket *bucket
	name   string
	body   io.ReadCloser
}

func (d *download) Read(p []byte) (int, error) {
	d.dog.feed()
	defer d.dog.pause()
	n, err := d.body.Read(p)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = errInterrupted // a decoder would report an unexpected EOF as a damaged object
	}
	if err != nil && !errors.Is(err, io.EOF) {
		err = d.bucket.explain(d.ctx, "read", d.name, err)
	}
	return n, err
}

func (d *download) Close() error {
	defer d.dog.stop()
	return d.body.Close()
}

func (b *bucket) List(ctx context.Context, prefix string) ([]Object, error) {
	ctx, dog, err := b.begin(ctx)
	defer dog.stop()
	if err != nil {
		return nil, b.explain(ctx, "list", prefix, err)
	}
	var objects []Object
	options := minio.ListObjectsOptions{Prefix: b.prefix + prefix, Recursive: true, FetchOwner: new(false)}
	for o := range b.client.Load().ListObjectsIter(tracePages(ctx, dog.feed), b.name, options) {
		if o.Err != nil {
			return nil, b.explain(ctx, "list", prefix, o.Err)
		}
		dog.feed()
		// Other tools create objects that stand for folders; their names end in a slash.
		if name, ok := strings.CutPrefix(o.Key, b.prefix); ok && validName(name) {
			objects = append(objects, Object{Name: name, Size: o.Size})
		}
	}
	// The iterator ends without an error if the context is done between two pages.
	if err := ctx.Err(); err != nil {
		return nil, b.explain(ctx, "list", prefix, err)
	}
	slices.SortFunc(objects, func(a, b Object) int { return strings.Compare(a.Name, b.Name) })
	return objects, nil
}

func (b *bucket) Delete(ctx context.Context, name string) error {
	if err := checkName(name); err != nil {
		return err
	}
	ctx, dog, err := b.begin(ctx)
	defer dog.stop()
	if err == nil {
		b.deletesBegun.Add(1)
		err = b.client.Load().RemoveObject(ctx, b.name, b.prefix+name, minio.RemoveObjectOptions{})
		b.deletesEnded.Add(1)
	}
	// Unlike Amazon, some providers report that the object is missing.
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return nil
	}
	return b.explain(ctx, "delete", name, err)
}
