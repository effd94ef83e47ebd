// Package agefile reads and writes files in the age encryption format (https://age-encryption.org).
// The age command can decrypt the files, and its keys work here.
package agefile

import (
	"bufio"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"filippo.io/age"

	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/textfile"
)

// Errors of decryption. Callers prefix them with the file name.
var (
	ErrNotEncrypted    = errors.New("not an age-encrypted file")
	ErrDamaged         = errors.New("the file is damaged or truncated: use another copy")
	ErrWrongPassphrase = errors.New("wrong passphrase")
	ErrWrongKey        = errors.New("wrong key: the file is encrypted for other recipients")
	ErrNeedsPassphrase = errors.New("the file is encrypted with a passphrase, not for a key")
	ErrNeedsKey        = errors.New("the file is encrypted for a key, not with a passphrase")
)

// magic starts every age file.
const magic = "age-encryption.org/"

// Recipients says who can decrypt a new file.
type Recipients struct{ list []age.Recipient }

// ParseRecipients parses public keys of the form age1…, and checks that one file can be encrypted
// for all of them. Its errors do not quote the keys, one of which may be a private key by
// mistake.
func ParseRecipients(keys []string) (Recipients, error) {
	var r Recipients
	for i, key := range keys {
		parsed, err := age.ParseRecipients(strings.NewReader(textfile.TrimLines(key)))
		if err != nil {
			return Recipients{}, fmt.Errorf("recipient %d is not an age public key, which starts with age1: 'age-keygen -y KEYFILE' prints it", i+1)
		}
		r.list = append(r.list, parsed...)
	}

	if len(r.list) > 1 {
		if _, err := age.Encrypt(io.Discard, r.list...); err != nil {
			return Recipients{}, fmt.Errorf("the recipients cannot be combined (%w): "+
				"give only post-quantum keys, which start with age1pq1, or only classic ones", err)
		}
	}
	return r, nil
}

// ForPassphrase returns the recipients who know the passphrase. Encrypting and decrypting with a
// passphrase each take about a second and 256 MiB of memory.
func ForPassphrase(passphrase string) (Recipients, error) {
	r, err := age.NewScryptRecipient(passphrase)
	if err != nil {
		return Recipients{}, errors.New("the passphrase is empty")
	}
	return Recipients{[]age.Recipient{r}}, nil
}

// Encrypt writes to dst, in encrypted form, what the function write produces.
func Encrypt(dst io.Writer, to Recipients, write func(io.Writer) error) error {
	w, err := age.Encrypt(dst, to.list...)
	if err != nil {
		return err
	}
	if err := write(w); err != nil {
		return err
	}
	return w.Close()
}

// Create durably writes a new encrypted file that only its owner can read. No plaintext reaches the
// disk. Create fails with [os.ErrExist] if the file exists.
func Create(path string, to Recipients, write func(io.Writer) error) error {
	o := atomicfile.Options{Temp: filepath.Join(filepath.Dir(path), ".new-"+rand.Text()), Mode: 0o600, Exclusive: true}
	return atomicfile.Write(path, o, func(w io.Writer) error { return Encrypt(w, to, write) })
}

// Keys holds the means of decrypting a file.
type Keys struct {
	// IdentityFiles are files of private keys, as written by age-keygen.
	IdentityFiles []string
	// Passphrase, if not nil, is called only for a file that is encrypted with a passphrase.
	Passphrase func() (string, error)

	loaded []age.Identity
}

// Load returns keys that do not read IdentityFiles again. Use it to decrypt several files, because
// a key may come from a pipe.
func (k Keys) Load() (_ Keys, err error) {
	if len(k.IdentityFiles) > 0 {
		k.loaded, err = k.identities()
	}
	return k, err
}

// Decrypt returns the plaintext of src. The content is authenticated as it is read, so the reader
// may also fail with [ErrDamaged].
func Decrypt(src io.Reader, keys Keys) (io.Reader, error) {
	in := bufio.NewReader(src)
	if start, err := in.Peek(len(magic)); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	} else if string(start) != magic {
		return nil, ErrNotEncrypted
	}
	o := &opener{keys: keys}
	r, err := age.Decrypt(in, o)
	if o.err != nil {
		return nil, o.err
	} else if err != nil {
		return nil, readError(err)
	}
	return plaintext{r}, nil
}

// An opener is an age.Identity that chooses between the passphrase and the keys by the file's
// header, and remembers why it failed.
type opener struct {
	keys Keys
	err  error
}

func (o *opener) Unwrap(stanzas []*age.Stanza) (fileKey []byte, err error) {
	defer func() { o.err = err }()
	load, wrong := o.keys.identities, ErrWrongKey
	if slices.ContainsFunc(stanzas, func(s *age.Stanza) bool { return s.Type == "scrypt" }) {
		load, wrong = o.keys.passphrase, ErrWrongPassphrase
	}
	identities, err := load()
	if err != nil {
		return nil, err
	}
	for _, id := range identities {
		if fileKey, err := id.Unwrap(stanzas); err == nil {
			return fileKey, nil
		} else if !errors.Is(err, age.ErrIncorrectIdentity) {
			return nil, ErrDamaged
		}
	}
	return nil, wrong
}

func (k Keys) passphrase() ([]age.Identity, error) {
	if k.Passphrase == nil {
		return nil, ErrNeedsPassphrase
	}
	passphrase, err := k.Passphrase()
	if err != nil {
		return nil, err
	}
	id, err := age.NewScryptIdentity(passphrase)
	if err != nil { // it is empty
		return nil, ErrWrongPassphrase
	}
	return []age.Identity{id}, nil
}

func (k Keys) identities() (all []age.Identity, _ error) {
	if k.loaded != nil {
		return k.loaded, nil
	}
	if len(k.IdentityFiles) == 0 {
		return nil, ErrNeedsKey
	}
	for _, file := range k.IdentityFiles {
		// A list flag keeps only the first line of a key file's content, which is a comment.
		if redact.AgeKeys(file) != file || strings.HasPrefix(file, "# created: ") {
			return nil, errors.New("a private key was given instead of a file name: give the path of the file that holds the key")
		}
		text, err := textfile.Read(file)
		if err != nil {
			return nil, err
		}
		ids, err := age.ParseIdentities(strings.NewReader(textfile.TrimLines(text)))
		if err != nil { // not wrapped, because it may quote a part of a key
			return nil, fmt.Errorf("%s is not an age key file: it must contain only comments and keys that start with AGE-SECRET-KEY-", file)
		}
		all = append(all, ids...)
	}
	return all, nil
}

// plaintext translates the errors of age's reader.
type plaintext struct{ r io.Reader }

func (p plaintext) Read(b []byte) (int, error) {
	n, err := p.r.Read(b)
	if err != nil && err != io.EOF { //nolint:errorlint // a wrapped EOF means truncation
		err = readError(err)
	}
	return n, err
}

// readError returns err if the file could not be read, and otherwise ErrDamaged.
func readError(err error) error {
	if errors.As(err, new(*fs.PathError)) {
		return err
	}
	return ErrDamaged
}

// ReadFile returns the plaintext of a small file. Its errors name the file.
func ReadFile(path string, keys Keys) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var content []byte
	r, err := Decrypt(f, keys)
	if err == nil {
		content, err = io.ReadAll(r)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot decrypt %s: %w", path, err)
	}
	return content, nil
}
