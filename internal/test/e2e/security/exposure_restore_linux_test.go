package security

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// restoreWithKeys restores a member that had --client-cert-auth into $DIR/new.
func (s exposureSite) restoreWithKeys() {
	if err := os.WriteFile(filepath.Join(s.dir, "passphrase"), []byte("open sesame\n"), 0o600); err != nil {
		s.Fatal(err)
	}
	first := s.serve("server --init " + exposedPort +
		" --name m1 --data-dir $DIR/old --dns-listen= --client-cert-auth")
	s.ok("ctl pki export $DIR/ca.age --passphrase-file $DIR/passphrase", "ctl snapshot save $DIR/copy.db")
	first.Terminate(s.T, harness.WaitTimeout)
	s.ok("ctl snapshot restore $DIR/copy.db --name m1 --data-dir $DIR/new "+
		"--initial-advertise-peer-urls https://192.0.2.1:4001",
		"pki import $DIR/ca.age --data-dir $DIR/new --passphrase-file $DIR/passphrase")
}

func TestRestoreWithTheCAKeysStillRequiresCertificates(t *testing.T) {
	slot.Parallel(t)
	withExposureSite(t, func(s exposureSite) {
		s.restoreWithKeys()

		const complete = " --name m1 --listen-client-urls https://" + exposedPort +
			" --listen-peer-urls https://192.0.2.1:4001"
		for _, step := range []struct {
			flags    string
			required bool
		}{{complete, true}, {complete, true}, {"", true}, {" --client-cert-auth=false", false}, {"", false}} {
			member := s.serve("server --data-dir $DIR/new --dns-listen=" + step.flags)
			if err := s.request("GET", "https://"+exposedPort+"/version", ""); (err != nil) != step.required {
				s.Errorf("with %q, a client without a certificate gets %v; want a refusal: %v",
					step.flags, err, step.required)
			}
			member.Terminate(s.T, harness.WaitTimeout)
		}
	})
}

// join enrolls a member that serves clients on an address's port 4000, and checks whether it asks
// them for a certificate.
func (s exposureSite) join(name, address, flags string, required bool) {
	s.Helper()
	token := s.run("ctl token create --for member --name " + name)
	token.Says(s.T, 0)
	if err := os.WriteFile(filepath.Join(s.dir, name+".token"), []byte(token.Stdout), 0o600); err != nil {
		s.Fatal(err)
	}
	member := "server --dns-listen= --unsafe-no-fsync --data-dir $DIR/" + name
	for _, line := range []string{
		member + " --enroll-file $DIR/" + name + ".token --listen-client-urls https://" + address + ":4000" +
			" --listen-peer-urls https://" + address + ":4001" + flags,
		member,
	} {
		p := s.serve(line)
		if err := s.request("GET", "https://"+address+":4000/version", ""); (err != nil) != required {
			s.Errorf("%s: a client without a certificate gets %v; want a refusal: %v", line, err, required)
		}
		if line != member {
			p.Terminate(s.T, harness.WaitTimeout)
		}
	}
}

func TestMembersThatJoinARestoredClusterRequireCertificates(t *testing.T) {
	slot.Parallel(t)
	withExposureSite(t, func(s exposureSite) {
		s.restoreWithKeys()
		s.serve("server --data-dir $DIR/new --dns-listen= --unsafe-no-fsync")
		s.join("m2", "127.0.0.2", "", true)
		s.join("m3", "127.0.0.3", " --client-cert-auth=false", false)

		const passphrase = " --passphrase-file $DIR/passphrase"
		s.ok("ctl --endpoints https://127.0.0.2:4000 pki export $DIR/m2.age"+passphrase,
			"ctl snapshot restore $DIR/copy.db --name m1 --data-dir $DIR/again")
		s.run("pki import $DIR/m2.age --data-dir $DIR/again"+passphrase).Says(s.T, 0, "still need a certificate")
	})
}

func TestMembersInheritCertificateAuthenticationOnlyAfterAReset(t *testing.T) {
	slot.Parallel(t)
	withExposureSite(t, func(s exposureSite) {
		if err := os.WriteFile(filepath.Join(s.dir, "passphrase"), []byte("open sesame\n"), 0o600); err != nil {
			s.Fatal(err)
		}
		const member = "server --name m1 --dns-listen= --unsafe-no-fsync --data-dir $DIR/"
		first := s.serve(member + "reset --init " + exposedPort + " --client-cert-auth")
		first.Terminate(s.T, harness.WaitTimeout)
		s.ok("pki reset $DIR/new.age --data-dir $DIR/reset --passphrase-file $DIR/passphrase")
		s.serve(member + "reset --new-admin-profile")
		s.join("m2", "127.0.0.2", "", true)

		s = s.sub(s.T)
		s.serve(member + "ordinary --init 127.0.0.4:4000 --client-cert-auth")
		s.join("m2", "127.0.0.5", "", false)
	})
}
