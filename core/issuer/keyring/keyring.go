package keyring

import (
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/identity/enroll"
)

const (
	keyringFile = "keyring.json"
	version     = 1
)

// ErrDamaged means that a file of the keyring has invalid contents.
var ErrDamaged = errors.New("is damaged")

// Errors of Install.
var (
	ErrMissingKey = errors.New("the private key of a trusted CA is missing")
	ErrUnrelated  = errors.New("the directory holds the CA keys of another cluster")
)

// document is the content of keyringFile.
type document struct {
	Version int `json:"version"`
	enroll.Keyring
}

// A Keyring is a trust, and the keys of all CAs that it trusts.
type Keyring struct {
	disk
	content      enroll.Keyring
	client, peer *pki.Authority // of Trust.Current
}

// disk is a keyring's directory.
type disk struct {
	fs  vfs.FS
	dir string
}

// Dir returns the keyring's directory within a member's data directory.
func Dir(dataDir string) string { return filepath.Join(dataDir, "pki") }

// Exists reports whether dir holds a keyring. It also returns true if it cannot tell, so that
// [Open] reports the reason.
func Exists(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, keyringFile))
	return !errors.Is(err, os.ErrNotExist)
}

// Create stores a keyring with new CAs in dir. It fails with [os.ErrExist] if there is one already.
func Create(dir string) (*Keyring, error) {
	if Exists(dir) {
		return nil, fmt.Errorf("cannot create CAs in %s: %w", dir, os.ErrExist)
	}
	authority, keys, err := NewAuthority()
	if err != nil {
		return nil, err
	}
	return Install(dir, enroll.Keyring{Trust: FirstTrust(authority), Keys: keys})
}

// Open reads the keyring in dir. Its error wraps [os.ErrNotExist] if there is none.
func Open(dir string) (*Keyring, error) { return disk{vfs.OS(), dir}.open() }

func (d disk) open() (*Keyring, error) {
	b, err := d.read(keyringFile)
	if err != nil {
		return nil, fmt.Errorf("cannot read the CA keys: %w", err)
	}
	const remedy = "move it away, and restore it with 'muster pki import' or copy it from another member"
	var doc document
	// The decoder's error is omitted because it may quote a key.
	if json.Unmarshal(b, &doc) != nil && doc.Version <= version || doc.Version < 1 {
		return nil, fmt.Errorf("%s %w: %s", d.path(keyringFile), ErrDamaged, remedy)
	}
	if doc.Version > version {
		return nil, fmt.Errorf("%s has format version %d, from a newer release: upgrade Muster", d.path(keyringFile), doc.Version)
	}
	k, err := d.assemble(doc.Keyring)
	if err != nil {
		return nil, fmt.Errorf("%s %w: %w: %s", d.path(keyringFile), ErrDamaged, err, remedy)
	}
	return k, nil
}

// Install verifies in, stores it in dir and returns the resulting keyring. It keeps only the keys
// of trusted CAs. If dir holds a later keyring of the same cluster, Install returns that one and
// changes nothing.
func Install(dir string, in enroll.Keyring) (*Keyring, error) { return disk{vfs.OS(), dir}.install(in) }

func (d disk) install(in enroll.Keyring) (*Keyring, error) {
	k, err := d.assemble(in)
	if err != nil {
		return nil, err
	}
	switch old, err := d.open(); {
	case errors.Is(err, os.ErrNotExist):
	case err != nil:
		return nil, err
	case Compare(&old.content.Trust, &in.Trust) == Unrelated:
		return nil, fmt.Errorf("%w: if they are no longer needed, move %s away", ErrUnrelated, d.dir)
	case Compare(&old.content.Trust, &in.Trust) == Later:
		return old, nil
	}
	b, err := json.Marshal(document{version, k.content})
	if err != nil {
		return nil, err
	}
	if err := d.write(keyringFile, append(b, '\n')); err != nil {
		return nil, err
	}
	return k, nil
}

// Verify returns an error unless [Install] would accept in for an empty directory.
func Verify(in enroll.Keyring) error {
	_, err := disk{}.assemble(in)
	return err
}

// assemble checks the trust, and matches a key to each trusted CA.
func (d disk) assemble(in enroll.Keyring) (*Keyring, error) {
	if err := checkTrust(&in.Trust); err != nil {
		return nil, err
	}
	var cas []*pki.Authority
	k := &Keyring{disk: d, content: enroll.Keyring{Trust: in.Trust}}
	stored := map[enroll.Digest]bool{} // one CA may serve both clients and peers
	for _, a := range in.Trust.Trusted() {
		for _, cert := range [][]byte{a.Client, a.Peer} {
			ca, key, err := MatchKey(cert, in.Keys)
			if err != nil {
				return nil, err
			}
			cas = append(cas, ca)
			if pin := enroll.KeyOf(ca.Certificate()); !stored[pin] {
				stored[pin] = true
				k.content.Keys = append(k.content.Keys, key)
			}
		}
	}
	k.client, k.peer = cas[0], cas[1]
	return k, nil
}

// MatchKey finds the PKCS #8 key of a CA's DER certificate among keys. Its error wraps
// [ErrMissingKey] if there is none.
func MatchKey(cert []byte, keys [][]byte) (ca *pki.Authority, key []byte, err error) {
	c, err := x509.ParseCertificate(cert)
	if err != nil {
		return nil, nil, fmt.Errorf("cannot parse a CA's certificate: %w", err)
	}
	for _, key := range keys {
		if ca, err = pki.ParseAuthority(cert, key); err == nil {
			return ca, key, nil
		}
	}
	if err != nil && !errors.Is(err, pki.ErrKeyMismatch) {
		return nil, nil, fmt.Errorf("%w: %q: %w", ErrMissingKey, c.Subject, err)
	}
	return nil, nil, fmt.Errorf("%w: %q", ErrMissingKey, c.Subject)
}

// Trust returns the keyring's trust. The caller must not modify what it refers to.
func (k *Keyring) Trust() enroll.Trust { return k.content.Trust }

// Export returns the trust and the private keys. The caller must not modify what they refer to.
func (k *Keyring) Export() enroll.Keyring { return k.content }

// ClientCA returns the CA that currently signs the certificates of client connections.
func (k *Keyring) ClientCA() *pki.Authority { return k.client }

func (d disk) path(name string) string { return filepath.Join(d.dir, name) }

func (d disk) read(name string) ([]byte, error) {
	f, err := d.fs.OpenFile(d.path(name), os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(f)
}

// write replaces a file durably. The temporary file has a fixed name, so that a key that a crash
// left in it is overwritten by the next attempt.
func (d disk) write(name string, b []byte) error {
	err := vfs.EnsureDir(d.fs, d.dir)
	if err == nil {
		err = atomicfile.WriteFile(d.path(name), atomicfile.Options{FS: d.fs, Mode: vfs.FilePerm}, b)
	}
	if err != nil {
		return fmt.Errorf("cannot write %s: %w", d.path(name), err)
	}
	return nil
}
