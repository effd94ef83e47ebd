package keysync

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/musterhq/muster/internal/files/textfile"
)

// A File is a parsed export.
type File struct {
	// Prefix is the prefix of all keys. Consul's format records none; see [File.Restrict].
	Prefix string
	// Consul is set if the file was written by "consul kv export".
	Consul bool

	entries      []entry // in key order
	droppedFlags int
	doubled      Warning // about the slashes that Move doubled
	lostSlash    bool    // Move replaced a folder with what looks like a folder's name without its slash
	addedSlash   bool    // Move replaced a folder's name without its slash with a folder
}

// ErrTruncated reports that a file ends early.
var ErrTruncated = errors.New("the file is incomplete")

// Parse reads a whole file in Muster's or Consul's format. Its errors never quote a value.
func Parse(r io.Reader) (*File, error) { return ParseAtMost(r, math.MaxInt) }

// ErrTooManyKeys reports that a file exceeds the limit of [ParseAtMost].
var ErrTooManyKeys = errors.New("the file has too many keys")

func tooManyKeys(limit int) error { return fmt.Errorf("%w: the limit is %d", ErrTooManyKeys, limit) }

// ParseAtMost is like [Parse], but stops as soon as the file has more than maxKeys keys.
func ParseAtMost(r io.Reader, maxKeys int) (*File, error) {
	data, err := io.ReadAll(r)
	if err != nil {
		return nil, err
	}
	text, err := textfile.Text(data)
	if err != nil {
		return nil, err
	}
	var f *File
	switch start := strings.TrimSpace(text); {
	case start == "":
		return nil, fmt.Errorf("%w: it is empty", ErrTruncated)
	case start[0] == '[':
		f, err = parseConsul(text, maxKeys)
	default:
		f, err = parseExport(text, maxKeys)
	}
	if err != nil {
		return nil, err
	}
	slices.SortFunc(f.entries, func(a, b entry) int { return strings.Compare(a.key, b.key) })
	for i := 1; i < len(f.entries); i++ {
		if key := f.entries[i].key; key == f.entries[i-1].key {
			return nil, fmt.Errorf("the key %s appears twice: remove one of them", Display(key))
		}
	}
	if err := f.Restrict(f.Prefix); err != nil {
		return nil, err
	}
	return f, nil
}

// Len returns the number of keys in the file.
func (f *File) Len() int { return len(f.entries) }

// Digest returns a short hash of the file's format, prefix and keys. Comments and layout do not
// affect it.
func (f *File) Digest() string {
	h := sha256.New()
	fmt.Fprintf(h, "%t %q\n", f.Consul, f.Prefix)
	for _, e := range f.entries {
		fmt.Fprintf(h, "%q %d %d %s", e.key, e.flags, len(e.value), e.value)
	}
	return hex.EncodeToString(h.Sum(nil)[:8])
}

// Folder returns the innermost folder that holds all the file's keys, or "".
func (f *File) Folder() string {
	if len(f.entries) == 0 {
		return ""
	}
	return commonFolder(f.entries[0].key, f.entries[len(f.entries)-1].key)
}

// Restrict sets the file's prefix without changing its keys. It fails if a key lacks the prefix.
func (f *File) Restrict(prefix string) error {
	for _, e := range f.entries {
		if !strings.HasPrefix(e.key, prefix) {
			return fmt.Errorf("the key %s is outside the prefix %s: remove the key, or correct the prefix", Display(e.key), Display(prefix))
		}
	}
	f.Prefix = prefix
	return nil
}

// Move replaces the file's prefix in each key with another. If the new prefix is empty, it drops a
// key that equals the old prefix and has no value, which is a folder's marker.
func (f *File) Move(prefix string) error {
	if prefix == "" && len(f.entries) > 0 && f.entries[0].key == f.Prefix {
		if len(f.entries[0].value) > 0 {
			return fmt.Errorf("the key %s would become empty: choose a prefix that is not empty", Display(f.Prefix))
		}
		f.entries = f.entries[1:]
	}
	fromFolder := strings.HasSuffix(f.Prefix, "/") || f.Prefix == "" && !f.hasSlashKeys()
	for i := range f.entries {
		e := &f.entries[i]
		rest := e.key[len(f.Prefix):]
		if e.key = prefix + rest; e.flags != 0 && !isConsulKey(e.key) {
			e.flags = 0
			f.droppedFlags++
		}
		if strings.HasSuffix(prefix, "/") && strings.HasPrefix(rest, "/") && !strings.HasSuffix(f.Prefix, "/") {
			f.doubled = Warning{Kind: DoubleSlash, Count: f.doubled.Count + 1, Examples: addExample(f.doubled.Examples, e.key)}
		}
	}

	f.lostSlash = fromFolder && endsInName(prefix)
	f.addedSlash = f.Prefix != "" && f.doubled.Count > 0
	f.Prefix = prefix
	return nil
}

// endsInName reports whether prefix may be a folder's name without its slash. A prefix that ends in
// another separator, such as "app.", is deliberate.
func endsInName(prefix string) bool {
	last, _ := utf8.DecodeLastRuneInString(prefix)
	return unicode.IsLetter(last) || unicode.IsDigit(last)
}

func (f *File) hasSlashKeys() bool {
	return slices.ContainsFunc(f.entries, func(e entry) bool { return !isConsulKey(e.key) })
}

func (f *File) list() (*listing, error) {
	return &listing{each: func(yield func(entry) bool) error {
		slices.Values(f.entries)(yield)
		return nil
	}}, nil
}

// check rejects an entry that cannot be stored.
func (e entry) check() error {
	switch {
	case e.key == "":
		return errors.New("the key is empty")
	case e.flags != 0 && !isConsulKey(e.key):
		return fmt.Errorf("the key %s begins with a slash, so it cannot have Consul flags", Display(e.key))
	}
	return nil
}
