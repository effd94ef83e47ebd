package keyring

import (
	"encoding/json"
	"errors"
	"os"
	"slices"

	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// maxReplaced bounds Trust.Replaced.
const maxReplaced = 128

// Replaces reports whether a results from a reset of the CAs of b, or of their ancestors.
func Replaces(a, b *enroll.Trust) bool {
	return len(a.Replaced) > 0 && slices.ContainsFunc(b.Lineage, func(der []byte) bool { return slices.Contains(a.Replaced, Pin(der)) })
}

// NewReplacement generates CAs that replace stored, the trust in a member's state. They also
// replace the keyring in dir, if that is of the same cluster. It writes nothing.
func NewReplacement(dir string, stored *enroll.Trust) (enroll.Keyring, error) {
	authority, keys, err := NewAuthority()
	if err != nil {
		return enroll.Keyring{}, err
	}
	olds := []*enroll.Trust{stored}
	if k, err := Open(dir); err == nil && Compare(&k.content.Trust, stored) != Unrelated {
		olds = append(olds, &k.content.Trust)
	}
	t := FirstTrust(authority)
	t.Lifetime, t.Addresses, t.AddressHistory = stored.Lifetime, stored.Addresses, stored.AddressHistory
	for _, old := range olds {
		t.Generation = max(t.Generation, old.Generation+1)
		pins := slices.Clone(old.Replaced)
		for _, der := range old.Lineage {
			pins = append(pins, Pin(der))
		}
		for _, pin := range pins {
			if !slices.Contains(t.Replaced, pin) {
				t.Replaced = append(t.Replaced, pin)
			}
		}
	}
	t.Replaced = t.Replaced[max(0, len(t.Replaced)-maxReplaced):]
	return enroll.Keyring{Trust: t, Keys: keys}, nil
}

// Reset stores in, whatever dir holds. It first copies an existing keyring to another file, and
// returns the path of that file, or "".
func Reset(dir string, in enroll.Keyring) (kept string, err error) {
	d := disk{vfs.OS(), dir}
	k, err := d.assemble(in)
	if err != nil {
		return "", err
	}
	b, err := json.Marshal(document{version, k.content})
	if err != nil {
		return "", err
	}
	old, err := d.read(keyringFile)
	if err == nil {
		name := keyringFile + ".old-" + string(enroll.Sum(old))[:8]
		kept, err = d.path(name), d.write(name, old)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	return kept, d.write(keyringFile, append(b, '\n'))
}
