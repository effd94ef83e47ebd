package vault

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os"

	"github.com/musterhq/muster/core/archive"
)

// A SealedSegment is a segment that is ready for upload. Encryption is randomized, so a segment is
// sealed once and every attempt uploads the same bytes.
type SealedSegment struct {
	archive.Segment
	content []byte
}

// SealSegment encodes, compresses and encrypts consecutive entries, the last of which must not be
// empty. The arguments revision and maxTime become [archive.Segment.Revision] and Time. The result
// does not refer to entries.
func (v *Vault) SealSegment(timeline string, entries []archive.Entry, revision, maxTime int64) (*SealedSegment, error) {
	plain, err := archive.EncodeSegment(entries)
	if err != nil {
		return nil, err
	}
	last := entries[len(entries)-1].Anchor()
	s := archive.Segment{
		Timeline: timeline, First: entries[0].Index, Last: last.Index, Revision: revision, Time: maxTime, Digest: last.Digest,
		Encrypted: !v.encryption.None,
	}
	var content bytes.Buffer
	err = v.seal(&content, func(w io.Writer) (string, error) {
		_, err := w.Write(plain)
		return s.Name(), err
	})
	if err != nil {
		return nil, err
	}
	s.Size = int64(content.Len())
	return &SealedSegment{s, content.Bytes()}, nil
}

// PutSegment uploads a segment. It may be repeated after a failure.
func (v *Vault) PutSegment(ctx context.Context, s *SealedSegment) error {
	return v.put(ctx, s.Name(), s.content)
}

// FetchSegment downloads a segment. Until it is opened, it needs only its listed size in memory.
func (v *Vault) FetchSegment(ctx context.Context, s archive.Segment) (*SealedSegment, error) {
	body, err := v.store.Get(ctx, s.Name())
	if err != nil {
		return nil, v.storeError("read", s.Name(), err)
	}
	defer body.Close()
	content := bytes.NewBuffer(make([]byte, 0, min(s.Size, archive.MaxSegmentSize)+bytes.MinRead))
	// No valid segment is cut short, because sealing adds far less than this.
	if _, err := content.ReadFrom(io.LimitReader(body, 2*archive.MaxSegmentSize)); err != nil {
		return nil, v.storeError("read", s.Name(), err)
	}
	return &SealedSegment{s, content.Bytes()}, nil
}

// OpenSegment decrypts and decodes a segment, and checks it against its name.
func (v *Vault) OpenSegment(ctx context.Context, s *SealedSegment) ([]archive.Entry, error) {
	var plain bytes.Buffer
	if err := v.unsealFrom(ctx, bytes.NewReader(s.content), s.Name(), &plain, archive.MaxSegmentSize, nil); err != nil {
		return nil, err
	}
	entries, err := archive.DecodeSegment(plain.Bytes())
	if err == nil {
		err = s.Check(entries)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", v.path(s.Name()), err)
	}
	return entries, nil
}

// A SpooledBase is a base that waits for upload in a temporary file. The caller must close it.
type SpooledBase struct {
	archive.Base
	file     *os.File
	unlinked bool
}

// SpoolBase compresses and encrypts the snapshot that write produces into a private file in dir, or
// in the default temporary directory if dir is empty. The function write returns the snapshot's
// position; its error is returned unchanged. Spooling lets the member release the snapshot however
// slow the storage is.
func (v *Vault) SpoolBase(dir, timeline string, write func(io.Writer) (archive.Position, error)) (*SpooledBase, error) {
	file, err := os.CreateTemp(dir, "muster-base-")
	if err != nil {
		return nil, fmt.Errorf("cannot create a temporary file for the base: %w", err)
	}
	b := &SpooledBase{Timeline: timeline, Encrypted: !v.encryption.None, file: file}
	// Without a name, the file disappears even if the process is killed. Windows refuses this.
	b.unlinked = os.Remove(file.Name()) == nil
	buffered := bufio.NewWriterSize(file, bufferSize)
	err = v.seal(buffered, func(w io.Writer) (_ string, err error) {
		b.Position, err = write(w)
		return b.Name(), err
	})
	if err == nil {
		err = buffered.Flush()
	}
	if err == nil {
		b.Size, err = file.Seek(0, io.SeekCurrent)
	}
	if err != nil {
		_ = b.Close()
		return nil, err
	}
	return b, nil
}

// Close removes the temporary file.
func (b *SpooledBase) Close() error {
	if err := b.file.Close(); err != nil || b.unlinked {
		return err
	}
	return os.Remove(b.file.Name())
}

// PutBase uploads a base. It may be repeated after a failure.
func (v *Vault) PutBase(ctx context.Context, b *SpooledBase) error {
	return v.storeError("write", b.Name(), v.store.Put(ctx, b.Name(), b.file, b.Size))
}

// ReadBase writes the snapshot in a base to w. What it wrote is valid only if it succeeds. If
// progress is not nil, it is called with the number of bytes downloaded so far, out of b.Size.
func (v *Vault) ReadBase(ctx context.Context, b archive.Base, w io.Writer, progress func(downloaded int64)) error {
	return v.unseal(ctx, b.Name(), w, noLimit, progress)
}
