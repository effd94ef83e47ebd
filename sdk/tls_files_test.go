package sdk_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/sdk"
)

func TestCAFileMayHaveByteOrderMark(t *testing.T) {
	a, err := pki.NewAuthority("test", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	plain, marked := filepath.Join(t.TempDir(), "ca.crt"), filepath.Join(t.TempDir(), "marked.crt")
	if err := a.Save(plain, plain+".key"); err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(plain)
	if err == nil {
		err = os.WriteFile(marked, append([]byte("\ufeff"), b...), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	want, err := sdk.LoadTLS(plain, "", "")
	if err != nil {
		t.Fatal(err)
	}
	if got, err := sdk.LoadTLS(marked, "", ""); err != nil || !got.RootCAs.Equal(want.RootCAs) {
		t.Errorf("%v, %v", got, err)
	}
}
