package agefile

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"
)

const secret = "the secret content"

func writeSecret(w io.Writer) error {
	_, err := io.WriteString(w, secret)
	return err
}

// newKey returns a public key, and its private key in a file as an editor on Windows saves it.
func newKey(t *testing.T) (string, Keys) {
	t.Helper()
	id, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "key.txt")
	if err := os.WriteFile(file, []byte("\uFEFF# a comment\r\n"+id.String()+"\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return id.Recipient().String(), Keys{IdentityFiles: []string{file}}
}

func create(t *testing.T, to Recipients) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "file.age")
	if err := Create(file, to, writeSecret); err != nil {
		t.Fatal(err)
	}
	return file
}

func recipients(t *testing.T, keys ...string) Recipients {
	t.Helper()
	to, err := ParseRecipients(keys)
	if err != nil {
		t.Fatal(err)
	}
	return to
}

func TestOnlyTheRightKeyOrPassphraseDecrypts(t *testing.T) {
	first, firstKey := newKey(t)
	second, secondKey := newKey(t)
	_, otherKey := newKey(t)
	phrase := func(s string) Keys { return Keys{Passphrase: func() (string, error) { return s, nil }} }
	to, err := ForPassphrase("right")
	if err != nil {
		t.Fatal(err)
	}
	to.list[0].(*age.ScryptRecipient).SetWorkFactor(4)
	forKeys, forPhrase := create(t, recipients(t, first, second)), create(t, to)
	for i, c := range []struct {
		file string
		keys Keys
		want error
	}{
		{forKeys, firstKey, nil},
		{forKeys, secondKey, nil},
		{forKeys, otherKey, ErrWrongKey},
		{forKeys, phrase("right"), ErrNeedsKey},
		{forPhrase, phrase("right"), nil},
		{forPhrase, phrase("wrong"), ErrWrongPassphrase},
		{forPhrase, phrase(""), ErrWrongPassphrase},
		{forPhrase, firstKey, ErrNeedsPassphrase},
		{firstKey.IdentityFiles[0], firstKey, ErrNotEncrypted},
	} {
		if got, err := ReadFile(c.file, c.keys); !errors.Is(err, c.want) || (err == nil) != (string(got) == secret) {
			t.Errorf("case %d: %q, %v; want %v", i, got, err, c.want)
		}
	}
}

func TestEveryTruncationAndChangedByteIsDetected(t *testing.T) {
	public, keys := newKey(t)
	var whole bytes.Buffer
	if err := Encrypt(&whole, recipients(t, public), writeSecret); err != nil {
		t.Fatal(err)
	}
	decrypt := func(b []byte) error {
		r, err := Decrypt(bytes.NewReader(b), keys)
		if err == nil {
			_, err = io.ReadAll(r)
		}
		return err
	}
	for i := len(magic); i < whole.Len(); i++ {
		if err := decrypt(whole.Bytes()[:i]); !errors.Is(err, ErrDamaged) {
			t.Errorf("the first %d bytes: %v", i, err)
		}
		changed := bytes.Clone(whole.Bytes())
		changed[i] ^= 1
		// A damaged recipient stanza cannot be told from one for another key.
		if err := decrypt(changed); !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrWrongKey) {
			t.Errorf("byte %d changed: %v", i, err)
		}
	}
}

func TestCreateIsPrivateAndReplacesNothing(t *testing.T) {
	public, keys := newKey(t)
	to := recipients(t, public)
	file := create(t, to)
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info, err)
	}
	if err := Create(file, to, func(io.Writer) error { return nil }); !errors.Is(err, os.ErrExist) {
		t.Errorf("creating it again: %v", err)
	}
	if err := Create(file+"2", Recipients{}, writeSecret); err == nil {
		t.Error("created a file without recipients")
	}
	if got, err := ReadFile(file, keys); string(got) != secret {
		t.Errorf("%q, %v", got, err)
	}
	if left, err := os.ReadDir(filepath.Dir(file)); len(left) != 1 {
		t.Errorf("the directory holds %v, %v", left, err)
	}
}

func TestAPrivateKeyGivenAsRecipientIsNotQuoted(t *testing.T) {
	if _, err := ParseRecipients([]string{"AGE-SECRET-KEY-1QQQ"}); err == nil || strings.Contains(err.Error(), "QQQ") {
		t.Errorf("%v", err)
	}
}
