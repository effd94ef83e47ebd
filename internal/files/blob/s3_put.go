package blob

import (
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"io"
	"sync"
	"time"

	"github.com/minio/minio-go/v7"
)

// An upload uses only the oldest form of request, which every S3 provider accepts: a plain body
// with Content-Length, Content-MD5 and a signed SHA-256. Several providers reject or store the
// framing of the aws-chunked encoding, and reject trailing checksums. Each part is read twice, to
// hash it and to send it, so memory does not depend on its size.

const (
	defaultPartSize = 64 << 20
	maxParts        = 10_000
	// abortTimeout bounds the attempt to remove the parts of a failed upload.
	abortTimeout = 2 * time.Second
)

// putOptions turn off the aws-chunked encoding. The SHA-256 of the body is signed nevertheless.
var putOptions = minio.PutObjectOptions{ContentType: "application/octet-stream", DisableContentSha256: true}

func (b *bucket) Put(ctx context.Context, name string, r io.ReaderAt, size int64) error {
	if err := checkName(name); err != nil {
		return err
	}
	source := &loan{r: r}
	defer source.end()
	ctx, dog, err := b.begin(ctx)
	defer dog.stop()
	if err != nil {
		return b.explain(ctx, "write", name, err)
	}

	upload := b.putWhole
	if size > b.partSize {
		upload = b.putParts
	}
	for attempt := 1; ; attempt++ {
		earlierDeletes := b.deletesEnded.Load()
		err = upload(ctx, dog, b.prefix+name, source, size)
		// A server that stores objects as files removes empty directories. MinIO then fails a concurrent
		// upload to that directory with one of these codes.
		code := minio.ToErrorResponse(err).Code
		raced := b.deletesBegun.Load() > earlierDeletes && (code == minio.AccessDenied || code == minio.NoSuchKey)
		if !raced || attempt == maxPutAttempts {
			return b.explain(ctx, "write", name, err)
		}
	}
}

func (b *bucket) putWhole(ctx context.Context, dog *watchdog, key string, r io.ReaderAt, size int64) error {
	p, err := newPart(dog, io.NewSectionReader(r, 0, size))
	if err == nil {
		_, err = b.client.Load().PutObject(ctx, b.name, key, p, size, p.md5, p.sha256, putOptions)
	}
	return err
}

func (b *bucket) putParts(ctx context.Context, dog *watchdog, key string, r io.ReaderAt, size int64) (err error) {
	id, err := b.client.Load().NewMultipartUpload(ctx, b.name, key, putOptions)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			dog.pause() // a slow abort must not replace the error
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), min(abortTimeout, b.timeout))
			defer cancel()
			_ = b.client.Load().AbortMultipartUpload(ctx, b.name, key, id) // the first error is the one to report
		}
	}()
	var parts []minio.CompletePart
	partSize := max(b.partSize, size/maxParts+1)
	for offset := int64(0); offset < size; offset += partSize {
		n := min(partSize, size-offset)
		p, err := newPart(dog, io.NewSectionReader(r, offset, n))
		if err != nil {
			return err
		}
		options := minio.PutObjectPartOptions{Md5Base64: p.md5, Sha256Hex: p.sha256, DisableContentSha256: true}
		stored, err := b.client.Load().PutObjectPart(ctx, b.name, key, id, len(parts)+1, p, n, options)
		if err != nil {
			return err
		}
		parts = append(parts, minio.CompletePart{PartNumber: len(parts) + 1, ETag: stored.ETag})
	}
	dog.allowFlush(size)
	_, err = b.client.Load().CompleteMultipartUpload(ctx, b.name, key, id, parts, minio.PutObjectOptions{})
	return err
}

// A part is the body of one request. The client rewinds it to repeat the request, possibly while
// the failed attempt is still reading.
type part struct {
	md5, sha256 string
	dog         *watchdog

	mu      sync.Mutex
	content *io.SectionReader
}

func newPart(dog *watchdog, content *io.SectionReader) (*part, error) {
	weak, strong := md5.New(), sha256.New()
	if _, err := io.CopyN(io.MultiWriter(weak, strong), progressReader{content, dog.feed}, content.Size()); err != nil {
		return nil, sourceError{err}
	}
	p := &part{md5: base64.StdEncoding.EncodeToString(weak.Sum(nil)), sha256: hex.EncodeToString(strong.Sum(nil)), dog: dog, content: content}
	_, err := p.Seek(0, io.SeekStart)
	return p, err
}

func (p *part) Read(buf []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	n, err := p.content.Read(buf)
	if n > 0 {
		p.dog.allowFlush(p.content.Size())
	}
	return n, err
}

func (p *part) Seek(offset int64, whence int) (int64, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.content.Seek(offset, whence)
}
