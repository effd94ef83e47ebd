// Package vault, which may change in any release, reads and writes an archive in a [blob.Store]. It
// adds compression and encryption to the format that package archive defines.
//
// Errors name the object. They wrap [archive.ErrDamaged] or [archive.ErrVersion] if its content is
// unusable, [ErrKey] if it cannot be decrypted with the given keys, and otherwise the store's error.
package vault

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/files/agefile"
	"github.com/musterhq/muster/internal/files/blob"
)

var (
	// ErrNoArchive means that a location has no archive.json.
	ErrNoArchive = errors.New("not a backup archive")
	// ErrReplaced means that a location holds another archive than when it was opened.
	ErrReplaced = errors.New("the archive was replaced")
	// ErrKey means that the key for an object was not given or cannot be read. It says nothing
	// about the state of the object.
	ErrKey = errors.New("cannot decrypt")
)

// maxSmallObject bounds the manifest and the reason of a failed verification.
const maxSmallObject = 4 << 10

// Encryption says how new objects are encrypted. Exactly one field must be set. Each object has its
// own recipients, so the setting may change during the life of an archive.
type Encryption struct {
	Recipients []string // age public keys
	None       bool
}

// A Vault is an open archive. It is safe for concurrent use.
type Vault struct {
	store      blob.Store
	id         string
	noManifest error // why id is empty
	keys       agefile.Keys
	encryption Encryption
	recipients agefile.Recipients
}

type manifest struct {
	Version int    `json:"version"`
	ID      string `json:"id"`
}

// validID keeps an ID from the storage safe for use in keys and on terminals.
var validID = lazyregexp.New(`^[0-9A-Za-z_-]{1,64}$`)

// Open opens an existing archive. The result cannot add bases or segments. If there are timelines,
// a lost or damaged manifest is no error; see [Vault.Warning].
func Open(ctx context.Context, store blob.Store, keys agefile.Keys) (*Vault, error) {
	v := &Vault{store: store, keys: keys}
	var err error
	v.id, err = v.readID(ctx)
	if lost := errors.Is(err, ErrNoArchive); lost || errors.Is(err, archive.ErrDamaged) {
		if c, listErr := v.list(ctx, ""); listErr == nil && len(c.Timelines) > 0 {
			state := "is damaged, so the archive is read without it; delete it, and a runner writes a new one"
			if lost {
				state = "is missing, so the archive is read without it; a runner writes a new one"
			}
			v.noManifest, err = fmt.Errorf("%s %s", v.path(archive.ManifestName), state), nil
		}
	}
	if err != nil {
		return nil, err
	}
	return v, nil
}

// Warning returns what is wrong with the manifest, or nil. If it is not nil, the ID is empty.
func (v *Vault) Warning() error { return v.noManifest }

// Create opens an archive for writing, and creates it if there is none. If two callers create an
// archive at once, one of them may get an ID that does not last; [Vault.Check] reports that.
func Create(ctx context.Context, store blob.Store, e Encryption) (*Vault, error) {
	if e.None == (len(e.Recipients) > 0) {
		return nil, errors.New("an archive needs either recipients or the choice not to encrypt it")
	}
	recipients, err := agefile.ParseRecipients(e.Recipients)
	if err != nil {
		return nil, err
	}
	v := &Vault{store: store, encryption: e, recipients: recipients}
	v.id, err = v.readID(ctx)
	if errors.Is(err, ErrNoArchive) {
		var id [8]byte
		_, _ = rand.Read(id[:]) // never fails
		content := fmt.Appendf(nil, `{"version":%d,"id":%q}`+"\n", archive.Version, hex.EncodeToString(id[:]))
		if err = v.put(ctx, archive.ManifestName, content); err == nil {
			v.id, err = v.readID(ctx)
		}
	}
	if err != nil {
		return nil, err
	}
	return v, nil
}

func (v *Vault) readID(ctx context.Context) (string, error) {
	content, err := v.readSmall(ctx, archive.ManifestName)
	if errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("%s is %w: it has no %s; give the location that 'muster backup run' has as --to", v, ErrNoArchive, archive.ManifestName)
	} else if err != nil {
		return "", err
	}
	var m manifest
	err = json.Unmarshal(content, &m)
	if m.Version > archive.Version {
		return "", fmt.Errorf("%s: %w %d: use a later release of muster", v.path(archive.ManifestName), archive.ErrVersion, m.Version)
	}
	if err != nil || m.Version != archive.Version || !validID.MatchString(m.ID) {
		return "", fmt.Errorf("%s: %w: it must hold a version and an ID", v.path(archive.ManifestName), archive.ErrDamaged)
	}
	return m.ID, nil
}

// WithKeys returns a copy of v that decrypts with the given keys.
func (v *Vault) WithKeys(keys agefile.Keys) *Vault {
	c := *v
	c.keys = keys
	return &c
}

// ID returns the archive's random ID.
func (v *Vault) ID() string { return v.id }

// String returns the archive's location, without secrets.
func (v *Vault) String() string { return v.store.String() }

func (v *Vault) path(name string) string { return strings.TrimSuffix(v.String(), "/") + "/" + name }

// Check fails with [ErrNoArchive] or [ErrReplaced] if the location no longer holds this archive, as
// when it was emptied or unmounted.
func (v *Vault) Check(ctx context.Context) error {
	id, err := v.readID(ctx)
	if err == nil && id != v.id {
		return fmt.Errorf("%s: %w: its ID changed from %s to %s", v, ErrReplaced, v.id, id)
	}
	return err
}

// Catalog lists the archive. It needs no key.
func (v *Vault) Catalog(ctx context.Context) (*archive.Catalog, error) {
	c, err := v.list(ctx, "")
	if err == nil && len(c.Missing()) > 0 {
		// A listing is not atomic: it can omit a new object and include a newer one.
		return v.list(ctx, "")
	}
	return c, err
}

func (v *Vault) list(ctx context.Context, prefix string) (*archive.Catalog, error) {
	listed, err := v.store.List(ctx, prefix)
	if err != nil {
		return nil, err
	}
	objects := make([]archive.Object, 0, len(listed))
	var links []archive.BadLink
	for _, o := range listed {
		if o.BadLink {
			links = append(links, archive.BadLink(o.Name))
		} else {
			objects = append(objects, archive.Object{Name: o.Name, Size: o.Size})
		}
	}
	c := archive.NewCatalog(objects)
	c.BadLinks = links
	return c, nil
}

// SegmentsAfter lists only those segments of a timeline that start right after the given index.
func (v *Vault) SegmentsAfter(ctx context.Context, timeline string, index uint64) ([]archive.Segment, error) {
	c, err := v.list(ctx, archive.SegmentPrefix(timeline, index+1))
	if err != nil || len(c.Timelines) == 0 {
		return nil, err
	}
	return c.Timelines[0].Segments, nil
}

// Verifications returns the recorded verifications, oldest first, without listing the timelines. It
// reads the reason of each timeline's newest failure only.
func (v *Vault) Verifications(ctx context.Context) ([]archive.Verification, error) {
	c, err := v.list(ctx, archive.VerifiedPrefix)
	if err != nil {
		return nil, err
	}
	read := map[string]bool{}
	for i := len(c.Verifications) - 1; i >= 0; i-- {
		if failed := &c.Verifications[i]; !failed.OK && !read[failed.Timeline] {
			reason, err := v.readSmall(ctx, failed.Name())
			if err != nil && !errors.Is(err, fs.ErrNotExist) { // it may just have been pruned
				return nil, err
			}
			failed.Reason = strings.ToValidUTF8(string(reason), "")
			read[failed.Timeline] = true
		}
	}
	return c.Verifications, nil
}

// MarkVerified records the result of a verification.
func (v *Vault) MarkVerified(ctx context.Context, result archive.Verification) error {
	if !archive.ValidName(result.Name()) {
		return fmt.Errorf("cannot record a verification: %q is not a valid name", result.Name())
	}
	return v.put(ctx, result.Name(), []byte(result.Reason[:min(len(result.Reason), maxSmallObject)]))
}

// Prune executes the result of [archive.Catalog.Prune] and returns how many objects it deleted. It
// stops at the first failure, which leaves a consistent archive. If the store forbids deletion, the
// error wraps [fs.ErrPermission].
func (v *Vault) Prune(ctx context.Context, p archive.Pruning) (deleted int, _ error) {
	for _, m := range p.Markers {
		if err := v.put(ctx, m.Name(), nil); err != nil {
			return 0, err
		}
	}
	for _, o := range p.Delete {
		if err := v.store.Delete(ctx, o.Name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return deleted, v.storeError("delete", o.Name, err)
		}
		deleted++
	}
	return deleted, nil
}

func (v *Vault) put(ctx context.Context, name string, content []byte) error {
	return v.storeError("write", name, v.store.Put(ctx, name, bytes.NewReader(content), int64(len(content))))
}

func (v *Vault) readSmall(ctx context.Context, name string) ([]byte, error) {
	r, err := v.store.Get(ctx, name)
	if err != nil {
		return nil, v.storeError("read", name, err)
	}
	defer r.Close()
	content, err := io.ReadAll(io.LimitReader(r, maxSmallObject))
	return content, v.storeError("read", name, err)
}

// storeError adds the object's name to an error of the store that lacks it.
func (v *Vault) storeError(verb, name string, err error) error {
	if err == nil || strings.Contains(err.Error(), name) {
		return err
	}
	return fmt.Errorf("cannot %s %s: %w", verb, v.path(name), err)
}
