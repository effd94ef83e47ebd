package connect

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/pki"
)

func TestProblemsNameUnusableCredentialFiles(t *testing.T) {
	dir := t.TempDir()
	path := func(name string) string { return filepath.Join(dir, name) }
	ca, err := pki.NewAuthority("ca", 1000*time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := ca.Issue(pki.Request{CommonName: "host", Valid: 100 * time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(ca.Save(path("ca"), path("ca.key")), cert.Save(path("cert"), path("key")), os.WriteFile(path("empty"), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	secure := Access{CA: path("ca"), Cert: path("cert"), Key: path("key")}
	for _, c := range []struct {
		access Access
		hours  time.Duration
		want   string
	}{
		{Access{}, 0, ""},
		{secure, 0, ""},
		{secure, 200, `"host" in ` + path("cert") + " expired"},
		{secure, -200, "check this host's clock"},
		{Access{CA: path("ca")}, 2000, `"ca" in ` + path("ca") + " expired"},
		{Access{CA: path("empty")}, 0, "contains no certificate"},
		{Access{User: "a", PasswordFile: path("empty")}, 0, "the first line is empty"},
	} {
		got := strings.Join(c.access.Problems(time.Now().Add(c.hours*time.Hour)), "\n")
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%+v after %d hours: got %q; want %q", c.access, c.hours, got, c.want)
		}
	}
}
