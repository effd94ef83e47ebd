package pki

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func run(t *testing.T, args ...string) (string, error) {
	t.Helper()
	var out bytes.Buffer
	cmd := Command()
	cmd.SilenceUsage, cmd.SilenceErrors = true, true
	cmd.SetOut(&out)
	cmd.SetArgs(args)
	err := cmd.Execute()
	return out.String(), err
}

func TestIssuedFoldersOmitCAKeys(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "pki")
	for _, args := range [][]string{{"init"}, {"issue", "member", "m1", "fd00::1", "m1.example.com"}, {"issue", "client", "anne"}} {
		out, err := run(t, append(args, "--dir", dir)...)
		if err != nil {
			t.Fatal(err)
		}
		if args[0] == "issue" && !strings.Contains(out, "https://") {
			t.Errorf("%v does not print the next step: %s", args, out)
		}
	}
	for folder, want := range map[string]string{
		"m1": "ca.crt peer-ca.crt peer.crt peer.key server.crt server.key", "anne": "ca.crt client.crt client.key",
	} {
		files, err := os.ReadDir(filepath.Join(dir, folder))
		if err != nil {
			t.Fatal(err)
		}
		var names []string
		for _, f := range files {
			names = append(names, f.Name())
			if i, err := f.Info(); err != nil || strings.HasSuffix(f.Name(), ".key") && i.Mode().Perm() != 0o600 {
				t.Errorf("%s: %v, %v", f.Name(), i.Mode(), err)
			}
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("%s has %s, want %s", folder, got, want)
		}
	}
}

func TestErrorsIncludeARemedy(t *testing.T) {
	dir := t.TempDir()
	if _, err := run(t, "issue", "client", "anne", "--dir", dir); err == nil || !strings.Contains(err.Error(), "run 'muster pki init' first") {
		t.Errorf("without an authority: %v", err)
	}
	if _, err := run(t, "init", "--dir", dir); err != nil {
		t.Fatal(err)
	}
	for want, args := range map[string][]string{
		"choose another --dir":               {"init"},
		"cannot be used as a directory name": {"issue", "client", "../anne"},
		"must be at least 1":                 {"issue", "client", "anne", "--years", "0"},
		"no PEM certificate":                 {"revoke", filepath.Join(dir, "empty")},
		"without https:// or a port":         {"issue", "member", "m1", "m1.example.com", "https://10.0.0.1:2380"},
		"requires at least 2 arg(s)":         {"issue", "member", "m1"},
	} {
		if err := os.WriteFile(filepath.Join(dir, "empty"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := run(t, append(args, "--dir", dir)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: %v, want %q", args, err, want)
		}
	}
}

func TestIssuingKeepsTheModeOfAnUnchangedCACertificate(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "pki")
	issue := []string{"issue", "client", "anne", "--dir", dir}
	for _, args := range [][]string{{"init", "--dir", dir}, issue} {
		if _, err := run(t, args...); err != nil {
			t.Fatal(err)
		}
	}
	file := func(name string) string { return filepath.Join(dir, "anne", name) }
	if err := errors.Join(os.Chmod(file("ca.crt"), 0o664), os.Remove(file("client.crt")), os.Remove(file("client.key"))); err != nil {
		t.Fatal(err)
	}
	if _, err := run(t, issue...); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(file("ca.crt")); err != nil || info.Mode().Perm() != 0o664 {
		t.Errorf("ca.crt: %v, %v; want mode 0664", info, err)
	}
}
