package pki

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/core/pki"
)

// A directory is a PKI directory under test.
type directory struct {
	*testing.T
	path string
}

func newDirectory(t *testing.T) directory {
	d := directory{t, filepath.Join(t.TempDir(), "pki")}
	d.must("init")
	return d
}

// try runs a command and returns its standard output and standard error together.
func (d directory) try(args ...string) (string, error) {
	var out bytes.Buffer
	cmd := Command()
	cmd.SilenceUsage, cmd.SilenceErrors = true, true
	cmd.SetOut(&out)
	cmd.SetErr(&out)
	cmd.SetArgs(append(args, "--dir", d.path))
	err := cmd.Execute()
	return out.String(), err
}

func (d directory) must(args ...string) string {
	d.Helper()
	out, err := d.try(args...)
	if err != nil {
		d.Fatalf("%v: %v", args, err)
	}
	return out
}

func (d directory) serial(file string) string {
	d.Helper()
	c, err := pki.ReadCertificate(filepath.Join(d.path, file))
	if err != nil {
		d.Fatal(err)
	}
	return c.SerialNumber.Text(16)
}

func (d directory) wantRevoked(want ...string) {
	d.Helper()
	entries, err := pki.Revocations(filepath.Join(d.path, revoked))
	var got []string
	for _, e := range entries {
		got = append(got, e.SerialNumber.Text(16))
	}
	slices.Sort(got)
	slices.Sort(want)
	if err != nil || !slices.Equal(got, want) {
		d.Fatalf("the list has %v (%v), want %v", got, err, want)
	}
}

func TestAReplacedCertificateOfAnEarlierReleaseCanBeRevoked(t *testing.T) {
	d := newDirectory(t)
	if out := d.must("issue", "client", "anne"); strings.Contains(out, "revoke") {
		t.Errorf("the first certificate has a note: %s", out)
	}
	lost := d.serial("anne/client.crt")
	if err := os.RemoveAll(filepath.Join(d.path, recordDir)); err != nil { // earlier releases kept no record
		t.Fatal(err)
	}
	if out := d.must("list"); !strings.Contains(out, lost) {
		t.Errorf("the list lacks %s: %s", lost, out)
	}
	if out := d.must("issue", "client", "anne"); !strings.HasSuffix(out, "muster pki revoke --dir "+d.path+" "+lost+"\n") {
		t.Errorf("no command to revoke %s: %s", lost, out)
	}
	d.must("revoke", "00:"+strings.ToUpper(lost))
	d.wantRevoked(lost)

	var list struct{ Certificates []entry }
	if err := json.Unmarshal([]byte(d.must("list", "-w", "json")), &list); err != nil || len(list.Certificates) != 2 {
		t.Fatalf("%+v, %v", list, err)
	}
	if e := list.Certificates[0]; e.Serial != lost || e.State != stateRevoked || e.File != "" {
		t.Errorf("the lost certificate: %+v", e)
	}
	if e := list.Certificates[1]; e.State != stateValid || e.Use != "client" || e.File != filepath.Join(d.path, "anne", "client.crt") {
		t.Errorf("the new certificate: %+v", e)
	}
}

func TestANameSelectsAllItsCertificatesOnce(t *testing.T) {
	d := newDirectory(t)
	d.must("issue", "client", "anne")
	var serials []string
	for range 2 {
		d.must("issue", "member", "m1", "10.0.0.1")
		serials = append(serials, d.serial("m1/server.crt"), d.serial("m1/peer.crt"))
	}
	d.must("revoke", filepath.Join(d.path, "m1", "peer.crt"))
	d.wantRevoked(serials[3])
	if err := os.RemoveAll(filepath.Join(d.path, "m1")); err != nil { // moved to its host
		t.Fatal(err)
	}
	d.must("revoke", "m1", serials[0])
	if out := d.must("revoke", "m1"); !strings.Contains(out, "is unchanged") {
		t.Errorf("revoking again: %s", out)
	}
	d.wantRevoked(serials...)
}

func TestABadArgumentRevokesNothing(t *testing.T) {
	d, other := newDirectory(t), newDirectory(t)
	d.must("issue", "client", "anne")
	other.must("issue", "client", "anne")
	for arg, want := range map[string]string{
		filepath.Join(other.path, "anne", "client.crt"): "issued by another CA",
		filepath.Join(d.path, "anne", "client.key"):     "no PEM certificate",
		filepath.Join(d.path, "carl", "client.crt"):     "no such file",
		"carl":     "muster pki list",
		"":         "muster pki list",
		"12ab34cd": "add --unrecorded",
	} {
		if _, err := d.try("revoke", "anne", arg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", arg, err, want)
		}
	}
	d.wantRevoked()
	d.must("revoke", "--unrecorded", "12ab34cd")
	d.wantRevoked("12ab34cd")
}

func TestADamagedFileDoesNotPreventRevocation(t *testing.T) {
	d := newDirectory(t)
	d.must("issue", "client", "anne")
	serial := d.serial("anne/client.crt")
	if err := os.WriteFile(filepath.Join(d.path, "anne", "client.crt"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if out := d.must("revoke", "anne"); !strings.Contains(out, "Warning: skipped") {
		t.Errorf("no warning: %s", out)
	}
	d.wantRevoked(serial)
}
