package harness

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/paste"
)

// A Laptop runs `muster ctl` with a home directory of its own.
type Laptop struct {
	Home string
	env  []string
}

// NewLaptop returns a laptop with an empty home directory.
func NewLaptop(t *testing.T) Laptop { return Laptop{Home: t.TempDir()} }

// With returns the same laptop with further environment variables.
func (l Laptop) With(env ...string) Laptop { return Laptop{l.Home, slices.Concat(l.env, env)} }

// Profile returns the directory of the named profile.
func (l Laptop) Profile(name string) string {
	return filepath.Join(l.Home, ".config", "muster", "profiles", name)
}

// Expect runs ctl, and checks its exit code and that its output contains want.
func (l Laptop) Expect(t *testing.T, code int, want string, args ...string) string {
	t.Helper()
	r := RunProgram(t, slices.Concat(HomeEnv(l.Home), l.env), "", Muster, append([]string{"ctl"}, args...)...)
	out := r.Stdout + r.Stderr
	if r.Code != code || !strings.Contains(out, want) {
		t.Errorf("%v ctl %v: got exit code %d, want %d and %q:\n%s", l.env, args, r.Code, code, want, out)
	}
	return out
}

// WithToken returns the same laptop with an enrollment token in its environment.
func (l Laptop) WithToken(token string) Laptop { return l.With("MUSTER_ENROLL_TOKEN=" + token) }

// MustCtl runs a command of muster ctl that must succeed, and returns its output.
func MustCtl(t *testing.T, endpoint string, args ...string) string {
	t.Helper()
	r := RunProgram(t, nil, "", Muster, append([]string{"ctl", "--endpoints", endpoint}, args...)...)
	if r.Code != 0 {
		t.Fatalf("muster ctl %v: %+v", args, r)
	}
	return r.Stdout
}

// AwaitPrinted repeats a command line until its output contains want, and returns that output.
func AwaitPrinted(t *testing.T, sh *paste.Shell, line, want string) (out string) {
	t.Helper()
	Eventually(t, line+" prints "+want, func() bool {
		out, _ = sh.Try(t, line)
		return strings.Contains(out, want)
	})
	return out
}
