package agent

import (
	"bytes"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/files/statefile"
	"github.com/musterhq/muster/internal/testutil/slot"
)

const withEtcdCopies = "etcd-listen: 127.0.0.1:0\netcd-prefixes: [/muster/, secret/]\n"

// checkStateFiles keeps stateFiles complete. It runs whenever a test stops an agent.
func (f *fixture) checkStateFiles(dir string) {
	entries, _ := os.ReadDir(dir) // some agents have no data directory
	for _, e := range entries {
		name, _, _ := strings.Cut(strings.TrimSuffix(e.Name(), statefile.Damaged), statefile.Unusable)
		if e.Type().IsRegular() && !isStateFile(name) && name != controlSocket {
			f.Errorf("the data directory has the file %s: add it to stateFiles", e.Name())
		}
	}
}

func TestStatusReportsEachDamagedFileOnce(t *testing.T) {
	f := newFixture(t)
	f.ok(os.Mkdir(f.path("data"), 0o700))
	f.write("data/user.ticket", "garbage")
	f.write("data/lease.json", "garbage")
	f.write("data/template-01.json.damaged", "set aside by an earlier process")
	f.start(withService)
	f.awaitReady()
	for _, name := range []string{"user.ticket.damaged", "lease.json.damaged", "template-01.json.damaged"} {
		if status := f.status(); strings.Count(status, name) != 1 {
			t.Errorf("%s is not listed once in:\n%s", name, status)
		}
		f.ok(os.Remove(f.path("data/" + name)))
	}
	f.awaitNoProblem("data-dir")
}

func TestDamagedStateFilesNeitherStopTheAgentNorGrantAccess(t *testing.T) {
	slot.Parallel(t)
	for name, damage := range map[string]func(path string, old []byte) error{
		"empty":     func(path string, _ []byte) error { return os.WriteFile(path, nil, 0o600) },
		"truncated": func(path string, old []byte) error { return os.WriteFile(path, old[:len(old)/2], 0o600) },
		"garbage":   func(path string, _ []byte) error { return os.WriteFile(path, []byte("\x00\xff{\n]"), 0o600) },
		"version": func(path string, old []byte) error {
			return os.WriteFile(path, bytes.Replace(old, []byte("1"), []byte("9"), 1), 0o600)
		},
		"directory": func(path string, _ []byte) error {
			return errors.Join(os.MkdirAll(filepath.Join(path, "inner"), 0o700), os.MkdirAll(filepath.Join(path+".tmp", "inner"), 0o700))
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			const settings = asHostUser + withHTTP + withService + withEtcdCopies
			f.write("host.pw", "host-1")
			f.start(settings)
			// After this request, the agent's saved files record that authentication is disabled.
			f.awaitCode(webPath, "", http.StatusOK)
			f.awaitNoProblem("etcd")
			f.stop()
			copies, _ := filepath.Glob(f.path("data/*.copy"))
			if len(copies) < 3 {
				t.Fatalf("the cache files are %q", copies)
			}
			for _, path := range append(copies, f.path("data/permits"), f.path("data/etcd-accounts"), f.path("data/lock"), f.path("data/agent.sock")) {
				old, _ := os.ReadFile(path)
				f.ok(os.RemoveAll(path))
				f.ok(damage(path, old))
			}
			f.enableAuth()
			f.grant("host", authpb.Permission_READ, "secret/")
			f.start(settings)
			f.awaitReady()
			f.wantCode(webPath, "", http.StatusUnauthorized)
			f.await("the permissions are saved again", func() bool {
				saved, _ := os.ReadFile(f.path("data/permits"))
				return bytes.Contains(saved, []byte(`"users_on":true`))
			})
			f.awaitNoProblem("permissions")
		})
	}
}

func TestOnlyOneAgentUsesADataDirectory(t *testing.T) {
	f := newFixture(t)
	f.start("")
	if _, err := f.open(); err == nil || !strings.Contains(err.Error(), "another agent or a member is using") {
		t.Errorf("starting a second agent returned %v", err)
	}
	f.status() // the first agent's control socket must still work
}

func TestAFailedStartReleasesTheDataDirectory(t *testing.T) {
	f := newFixture(t)
	f.configure("http-listen: " + f.endpoint)
	if _, err := f.open(); err == nil || !strings.Contains(err.Error(), "--http-listen") {
		t.Fatalf("starting on a port in use returned %v", err)
	}
	f.start("")
}

func TestUnwritableStateIsReported(t *testing.T) {
	f := newFixture(t)
	f.start("user: host:host-1\n" + withHTTP + withEtcdCopies)
	f.awaitReady()
	f.awaitNoProblem("data-dir")
	for _, name := range []string{"probe.tmp", "permits.tmp", "etcd-accounts.tmp"} {
		f.await("the name is free", func() bool { return os.MkdirAll(f.path("data/"+name+"/inner"), 0o700) == nil })
	}
	f.enableAuth()
	// This write makes the agent confirm its permissions.
	f.done(f.root.Put(f.ctx, "/muster/x", nil))
	f.awaitProblem("data-dir", "state cannot be saved")
	f.awaitProblem("permissions", "cached permissions cannot be saved")
	f.awaitProblem("etcd", "cached user accounts cannot be saved")
	for _, name := range []string{"permits", "etcd-accounts"} {
		if pathExists(f.path("data/" + name)) {
			t.Errorf("%s still says that authentication is off", name)
		}
	}
}

func TestAForbiddenPrefixIsNamedAndBlocksNoOther(t *testing.T) {
	f := newFixture(t)
	f.enableAuth()
	f.start(asHostUser + withHTTP + withEtcdCopies)
	f.awaitProblem("etcd", `may not read prefix "secret/"`)
	f.await("the other prefix is current", func() bool { return !strings.Contains(f.problems("etcd"), "/muster/") })
	f.awaitReady()
	f.grant("host", authpb.Permission_READ, "secret/")
	f.awaitNoProblem("etcd")
}

func TestStatusReportsAStateFileOfTheWrongType(t *testing.T) {
	f := newFixture(t)
	f.ok(os.MkdirAll(f.path("data/api-services.json"), 0o700))
	f.start("")
	f.awaitProblem("data-dir", "api-services.json.unusable")
	f.ok(os.Remove(f.path("data/api-services.json.unusable")))
	f.awaitNoProblem("data-dir")
}
