package vault

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"filippo.io/age"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/internal/files/agefile"
	"github.com/musterhq/muster/internal/files/blob"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/testutil/must"
)

var (
	timeline = archive.TimelineName(time.Unix(0, 0), historyid.ID{Lineage: 1, History: 2}, 3)
	snapshot = bytes.Repeat([]byte("a secret snapshot "), 10_000)
	plain    = Encryption{None: true}
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func folder(dir string) blob.Store { return must.Get(blob.Open(dir, blob.Options{})) }

func newKey(t *testing.T) (Encryption, agefile.Keys) {
	id, file := must.Get(age.GenerateX25519Identity()), filepath.Join(t.TempDir(), "key")
	check(t, os.WriteFile(file, []byte(id.String()), 0o600))
	return Encryption{Recipients: []string{id.Recipient().String()}}, agefile.Keys{IdentityFiles: []string{file}}
}

func entriesAt(index uint64) []archive.Entry {
	return []archive.Entry{{Index: index, Term: 1, Data: []byte("a secret entry")}}
}

func putSegment(t *testing.T, v *Vault, index uint64) archive.Segment {
	s := must.Get(v.SealSegment(timeline, entriesAt(index), int64(index), int64(index)))
	check(t, v.PutSegment(t.Context(), s))
	return s.Segment
}

func spool(t *testing.T, v *Vault, index uint64) *SpooledBase {
	b := must.Get(v.SpoolBase(t.TempDir(), timeline, func(w io.Writer) (archive.Position, error) {
		_, err := w.Write(snapshot)
		return archive.Position{Index: index, Revision: int64(index), Time: int64(index)}, err
	}))
	t.Cleanup(func() { check(t, b.Close()) })
	return b
}

func TestObjectsSurviveAChangeOfRecipients(t *testing.T) {
	t.Parallel()
	ctx, store := t.Context(), folder(t.TempDir())
	oldTo, oldKey := newKey(t)
	newTo, newKey := newKey(t)
	var segments []archive.Segment
	var bases []archive.Base
	id := must.Get(Create(ctx, store, plain)).ID()
	for i, e := range []Encryption{plain, oldTo, newTo} {
		v := must.Get(Create(ctx, store, e))
		b := spool(t, v, uint64(i+1))
		check(t, v.PutBase(ctx, b))
		check(t, v.PutBase(ctx, b))
		segments, bases = append(segments, putSegment(t, v, uint64(i+1))), append(bases, b.Base)
	}
	v := must.Get(Open(ctx, store, agefile.Keys{}))
	got := must.Get(v.Catalog(ctx)).Timeline(timeline)
	if v.ID() != id || !reflect.DeepEqual(got.Segments, segments) || !reflect.DeepEqual(got.Bases, bases) {
		t.Fatalf("archive %s lists %+v; want %s, %v and %v", v.ID(), got, id, segments, bases)
	}

	both := v.WithKeys(agefile.Keys{IdentityFiles: append(oldKey.IdentityFiles, newKey.IdentityFiles...)})
	for i := range segments {
		entries, err := both.OpenSegment(ctx, must.Get(both.FetchSegment(ctx, segments[i])))
		if !reflect.DeepEqual(entries, entriesAt(uint64(i+1))) {
			t.Errorf("segment %d: %v, %v", i, entries, err)
		}
		var content bytes.Buffer
		var downloaded int64
		check(t, both.ReadBase(ctx, bases[i], &content, func(n int64) { downloaded = n }))
		if !bytes.Equal(content.Bytes(), snapshot) || downloaded != bases[i].Size {
			t.Errorf("base %d: %d bytes after downloading %d of %d", i, content.Len(), downloaded, bases[i].Size)
		}
	}
	for want, keys := range map[error]agefile.Keys{agefile.ErrNeedsKey: {}, agefile.ErrWrongKey: newKey, ErrKey: {IdentityFiles: []string{"absent"}}} {
		_, err := v.WithKeys(keys).OpenSegment(ctx, must.Get(v.FetchSegment(ctx, segments[1])))
		if !errors.Is(err, want) || !errors.Is(err, ErrKey) || errors.Is(err, archive.ErrDamaged) || !strings.Contains(err.Error(), segments[1].Name()) {
			t.Errorf("got %v, want %v and the object's name", err, want)
		}
	}
	if _, err := v.SealSegment(timeline, entriesAt(9), 9, 9); err == nil {
		t.Error("a vault that was opened for reading sealed a segment")
	}
}

func TestTheSpoolIsAnOrdinaryEncryptedGzipFile(t *testing.T) {
	t.Parallel()
	to, keys := newKey(t)
	b := spool(t, must.Get(Create(t.Context(), folder(t.TempDir()), to)), 1)
	decrypted := must.Get(agefile.Decrypt(io.NewSectionReader(b.file, 0, b.Size), keys))
	if got := must.Get(io.ReadAll(must.Get(gzip.NewReader(decrypted)))); !bytes.Equal(got, snapshot) {
		t.Errorf("got %d bytes that are not the snapshot", len(got))
	}
}

func TestAFailedSpoolLeavesNoFile(t *testing.T) {
	t.Parallel()
	dir, failure := t.TempDir(), errors.New("the stream broke")
	v := must.Get(Create(t.Context(), folder(t.TempDir()), plain))
	_, err := v.SpoolBase(dir, timeline, func(io.Writer) (archive.Position, error) { return archive.Position{}, failure })
	if left := must.Get(os.ReadDir(dir)); !errors.Is(err, failure) || len(left) > 0 {
		t.Errorf("got %v and the files %v", err, left)
	}
}

func TestDamageIsNamed(t *testing.T) {
	t.Parallel()
	to, keys := newKey(t)
	for _, e := range []Encryption{plain, to} {
		ctx, dir := t.Context(), t.TempDir()
		v := must.Get(Create(ctx, folder(dir), e)).WithKeys(keys)
		s, other := putSegment(t, v, 1), putSegment(t, v, 2)
		path := filepath.Join(dir, s.Name())
		good := must.Get(os.ReadFile(path))
		flipped := bytes.Clone(good)
		flipped[len(good)-5] ^= 1
		damaged := [][]byte{flipped, append(bytes.Clone(good), "more data than a header"...), must.Get(os.ReadFile(
			filepath.Join(dir, other.Name()),
		))}
		for n := 0; n < len(good); n += 7 {
			damaged = append(damaged, good[:n])
		}
		for i, content := range damaged {
			check(t, os.WriteFile(path, content, 0o600))
			sealed, err := v.FetchSegment(ctx, s)
			if err == nil {
				_, err = v.OpenSegment(ctx, sealed)
			}
			if !errors.Is(err, archive.ErrDamaged) || !strings.Contains(err.Error(), s.Name()) {
				t.Errorf("encrypted %v, damage %d: %v", s.Encrypted, i, err)
			}
		}

		b := spool(t, v, 1)
		check(t, v.PutBase(ctx, b))
		renamed := b.Base
		renamed.Time++
		check(t, os.Rename(filepath.Join(dir, b.Name()), filepath.Join(dir, renamed.Name())))
		if err := v.ReadBase(ctx, renamed, io.Discard, nil); !errors.Is(err, archive.ErrDamaged) || !strings.Contains(err.Error(), "another name") {
			t.Errorf("a renamed base: %v", err)
		}
		if err := v.ReadBase(ctx, b.Base, io.Discard, nil); !errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), b.Name()) {
			t.Errorf("an absent base: %v", err)
		}
	}
}

// faulty is a store whose downloads break after some bytes, and which forbids deletion.
type faulty struct {
	blob.Store
	after int64
}

func (f faulty) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	r, err := f.Store.Get(ctx, name)
	if err != nil || name == archive.ManifestName {
		return r, err
	}
	return struct {
		io.Reader
		io.Closer
	}{io.MultiReader(io.LimitReader(r, f.after), iotest.ErrReader(io.ErrUnexpectedEOF)), r}, nil
}

func (faulty) Delete(context.Context, string) error { return fs.ErrPermission }

func TestFailedTransfersAreNotDamage(t *testing.T) {
	t.Parallel()
	to, keys := newKey(t)
	for _, e := range []Encryption{plain, to} {
		ctx, store := t.Context(), folder(t.TempDir())
		v := must.Get(Create(ctx, store, e)).WithKeys(keys)
		b := spool(t, v, 1)
		check(t, v.PutBase(ctx, b))
		for _, after := range []int64{0, 30, b.Size - 20} {
			err := must.Get(Open(ctx, faulty{store, after}, keys)).ReadBase(ctx, b.Base, io.Discard, nil)
			if !errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, archive.ErrDamaged) || errors.Is(err, ErrKey) {
				t.Errorf("a download that broke after %d bytes: %v", after, err)
			}
		}
		r, w := io.Pipe()
		check(t, r.Close())
		if err := v.ReadBase(ctx, b.Base, w, nil); !errors.Is(err, io.ErrClosedPipe) || errors.Is(err, archive.ErrDamaged) {
			t.Errorf("a failing writer: %v", err)
		}
	}
}

func TestADeniedPruneLosesNothing(t *testing.T) {
	t.Parallel()
	ctx, store := t.Context(), folder(t.TempDir())
	v := must.Get(Create(ctx, store, plain))
	for i := range uint64(3) {
		putSegment(t, v, i+1)
		check(t, v.PutBase(ctx, spool(t, v, i+1)))
	}
	prune := func(v *Vault) (deleted int, from uint64, _ error) {
		deleted, err := v.Prune(ctx, must.Get(v.Catalog(ctx)).Prune(timeline, time.Unix(1, 0)))
		c := must.Get(v.Catalog(ctx))
		if len(c.Missing()) > 0 {
			t.Errorf("missing: %v", c.Missing())
		}
		return deleted, c.Intervals()[0].From.Index, err
	}
	if n, from, err := prune(must.Get(Create(ctx, faulty{Store: store}, plain))); n != 0 || from != 1 ||
		!errors.Is(err, fs.ErrPermission) {
		t.Errorf("a denied prune deleted %d objects and left index %d: %v", n, from, err)
	}
	if n, from, err := prune(v); n != 4 || from != 3 || err != nil {
		t.Errorf("the prune deleted %d objects and left index %d: %v", n, from, err)
	}
}

func TestVerificationsAreRecorded(t *testing.T) {
	t.Parallel()
	v := must.Get(Create(t.Context(), folder(t.TempDir()), plain))
	want := []archive.Verification{
		{Timeline: timeline, BaseIndex: 5, LastIndex: 9, Time: time.Unix(1, 1).UTC(), Reason: "the hashes differ"},
		{Timeline: timeline, BaseIndex: 1, LastIndex: 5, Time: time.Unix(2, 0).UTC(), OK: true},
	}
	for _, result := range want {
		check(t, v.MarkVerified(t.Context(), result))
	}
	if got, err := v.Verifications(t.Context()); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}

func TestTheManifestIsChecked(t *testing.T) {
	t.Parallel()
	ctx, dir := t.Context(), t.TempDir()
	if _, err := Open(ctx, folder(dir), agefile.Keys{}); !errors.Is(err, ErrNoArchive) || !strings.Contains(err.Error(), dir) {
		t.Errorf("an empty folder: %v", err)
	}
	if _, err := Create(ctx, folder(dir), Encryption{}); err == nil {
		t.Error("an archive was created without a choice of encryption")
	}
	v := must.Get(Create(ctx, folder(dir), plain))
	check(t, v.Check(ctx))
	for content, want := range map[string]error{
		`{"version":2,"id":7}`:       archive.ErrVersion,
		`{"version":1,"id":"../"}`:   archive.ErrDamaged,
		``:                           archive.ErrDamaged,
		`{"version":1,"id":"other"}`: ErrReplaced,
	} {
		path := filepath.Join(dir, archive.ManifestName)
		check(t, os.WriteFile(path, []byte(content), 0o600))
		if err := v.Check(ctx); !errors.Is(err, want) {
			t.Errorf("%q: %v, want %v", content, err, want)
		}
		_, _ = Create(ctx, folder(dir), plain)
		if string(must.Get(os.ReadFile(path))) != content {
			t.Errorf("%q was overwritten", content)
		}
	}
}
