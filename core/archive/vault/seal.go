package vault

import (
	"bufio"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/internal/files/agefile"
)

const (
	bufferSize = 64 << 10
	noLimit    = math.MaxInt64 - 1
)

// label returns the text that ties an object's content to its name. It omits the suffix of
// encryption, so that an object stays valid if it is decrypted with the age command.
func label(name string) string { return strings.TrimSuffix(name, archive.EncryptedSuffix) }

// seal compresses and encrypts what write produces. The function write returns the object's name,
// which becomes the comment of a second, empty gzip member.
func (v *Vault) seal(dst io.Writer, write func(io.Writer) (name string, _ error)) error {
	compress := func(w io.Writer) error {
		z, err := gzip.NewWriterLevel(w, gzip.BestSpeed)
		if err != nil {
			return err
		}
		name, err := write(z)
		if err != nil {
			return err
		}
		if !archive.ValidName(name) {
			return fmt.Errorf("%q is not a valid name for an object", name)
		}
		if err := z.Close(); err != nil {
			return err
		}
		z.Reset(w)
		z.Comment = label(name)
		return z.Close()
	}
	switch {
	case v.encryption.None:
		return compress(dst)
	case len(v.encryption.Recipients) == 0:
		return errors.New("the archive is open only for reading")
	}
	return agefile.Encrypt(dst, v.recipients, compress)
}

// unseal downloads an object and writes at most limit bytes of plaintext to w.
func (v *Vault) unseal(ctx context.Context, name string, w io.Writer, limit int64, progress func(int64)) error {
	body, err := v.store.Get(ctx, name)
	if err != nil {
		return v.storeError("read", name, err)
	}
	defer body.Close()
	return v.unsealFrom(ctx, body, name, w, limit, progress)
}

// unsealFrom is like unseal for an object that is already open.
func (v *Vault) unsealFrom(ctx context.Context, body io.Reader, name string, w io.Writer, limit int64, progress func(int64)) (err error) {
	// Decoders report any failure of their input or output as their own, so both are watched: a
	// broken connection or a full disk is not damage.
	src, dst := &download{ctx: ctx, r: body, progress: progress}, &output{w: w}
	var plain io.Reader = src
	if strings.HasSuffix(name, archive.EncryptedSuffix) {
		plain, err = agefile.Decrypt(src, v.keys)
		if err != nil && src.err == nil && !errors.Is(err, agefile.ErrDamaged) && !errors.Is(err, agefile.ErrNotEncrypted) {
			return v.keyError(name, err)
		}
	}
	if err == nil {
		err = decompress(dst, plain, label(name), limit)
	}
	switch {
	case src.err != nil:
		return v.storeError("read", name, src.err)
	case dst.err != nil:
		return dst.err
	case errors.Is(err, agefile.ErrDamaged):
		return fmt.Errorf("%s: %w: it was changed or truncated after it was encrypted", v.path(name), archive.ErrDamaged)
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return fmt.Errorf("%s: %w: it is truncated", v.path(name), archive.ErrDamaged)
	case err != nil:
		return fmt.Errorf("%s: %w: %w", v.path(name), archive.ErrDamaged, err)
	}
	return nil
}

func (v *Vault) keyError(name string, err error) error {
	var remedy string
	switch {
	case errors.Is(err, agefile.ErrNeedsKey):
		return &missingKeyError{v.path(name)}
	case errors.Is(err, agefile.ErrWrongKey):
		remedy = "; give --identity for each key that the archive has used, or else the object's header is damaged"
	}
	return fmt.Errorf("%w %s: %w%s", ErrKey, v.path(name), err, remedy)
}

// A missingKeyError replaces the text of agefile.ErrNeedsKey, which mentions passphrases.
type missingKeyError struct{ path string }

func (e *missingKeyError) Error() string {
	return fmt.Sprintf("%v %s: no key was given; give the file with the private key as --identity", ErrKey, e.path)
}

func (e *missingKeyError) Unwrap() []error { return []error{ErrKey, agefile.ErrNeedsKey} }

func decompress(dst io.Writer, src io.Reader, label string, limit int64) error {
	in := bufio.NewReaderSize(src, bufferSize)
	z, err := gzip.NewReader(in)
	if err != nil {
		return err
	}
	z.Multistream(false)
	if n, err := io.Copy(dst, io.LimitReader(z, limit+1)); err != nil {
		return err
	} else if n > limit {
		return fmt.Errorf("it expands to more than %d bytes", limit)
	}
	if err := z.Reset(in); err != nil {
		return err
	}
	if z.Comment != label {
		return fmt.Errorf("it was stored under another name, %.200q", z.Comment)
	}
	// Reading to the end also authenticates the last chunk of an encrypted object.
	if n, err := io.Copy(io.Discard, io.LimitReader(z, 1)); err != nil {
		return err
	} else if n > 0 {
		return errors.New("data follows its end")
	}
	return nil
}

// A download counts the bytes of an object and remembers why reading failed.
type download struct {
	ctx      context.Context
	r        io.Reader
	progress func(int64)
	n        int64
	err      error
}

func (d *download) Read(p []byte) (int, error) {
	if err := d.ctx.Err(); err != nil {
		d.err = err
		return 0, err
	}
	n, err := d.r.Read(p)
	if err != nil && err != io.EOF { // a wrapped EOF is a broken connection
		d.err = err
	}
	d.n += int64(n)
	if d.progress != nil {
		d.progress(d.n)
	}
	return n, err
}

// An output remembers why writing failed.
type output struct {
	w   io.Writer
	err error
}

func (o *output) Write(p []byte) (n int, _ error) {
	n, o.err = o.w.Write(p)
	return n, o.err
}
