package agent

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

const waitTimeout = time.Minute

var muster string

func TestMain(m *testing.M) {
	flag.Parse()
	goleak.VerifyTestMain(cluster.Suite{M: m, Binary: &muster})
}

func startCluster(t *testing.T, members int, flags ...string) *mustertest.Cluster {
	slot.Parallel(t)
	return mustertest.Start(t, members, append([]string{"--bcrypt-cost=4"}, flags...)...)
}

func contains(t *testing.T, got string, want ...string) {
	t.Helper()
	for _, w := range want {
		if !strings.Contains(got, w) {
			t.Fatalf("got %q, want it to contain %q", got, w)
		}
	}
}

func equal(t *testing.T, what, got, want string) {
	t.Helper()
	if got != want {
		t.Fatalf("%s: got %q, want %q", what, got, want)
	}
}

func eventually(t *testing.T, what, want string, get func() string) {
	t.Helper()
	must.Do(t, cluster.Poll(context.Background(), waitTimeout, 50*time.Millisecond, func() error {
		if got := get(); got != want {
			return fmt.Errorf("%s: got %q, want %q", what, got, want)
		}
		return nil
	}))
}

func run(dir string, args ...string) string {
	cmd := exec.Command(muster, args...)
	cmd.Dir, cmd.Env = dir, []string{}
	out, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Sprint(string(out), err)
	}
	return strings.TrimSpace(string(out))
}

// ctl runs `muster ctl` commands as root and returns the output of the last command.
func ctl(t *testing.T, c *mustertest.Cluster, commands ...string) (out string) {
	t.Helper()
	for _, command := range commands {
		out = run("", strings.Fields("ctl --command-timeout=1m --user=root:secret --endpoints="+strings.Join(c.Endpoints(), ",")+" "+command)...)
		if strings.Contains(out, "exit status") {
			t.Fatalf("%s: %s", command, out)
		}
	}
	return out
}

func addUser(name, access, prefix string) []string {
	return []string{
		"user add " + name + ":secret", "role add " + name, "user grant-role " + name + " " + name,
		"role grant-permission " + name + " " + access + " " + prefix + " --prefix",
	}
}

// enableAuth enables authentication and returns the settings to use for agents. With these
// settings, an agent's default user may read the registry.
func enableAuth(t *testing.T, c *mustertest.Cluster) string {
	ctl(t, c, addUser("agent", "readwrite", "/muster/")...)
	ctl(t, c, addUser("reader", "read", "/muster/")...)
	ctl(t, c, "user add root:secret", "auth enable")
	file := filepath.Join(t.TempDir(), "password")
	must.Do(t, os.WriteFile(file, []byte("secret\n"), 0o600))
	return fmt.Sprintf("user: agent\npassword-file: %s\ndefault-user: reader\ndefault-password-file: %[1]s\n", file)
}

// follow opens an event stream for a service. The returned function returns the next event other
// than a bookmark, or "end" if the stream has ended.
func follow(t *testing.T, server, name string) (next func() string) {
	r, err := request("GET", server, "/v1/services/"+name, "", "Accept", "text/event-stream")
	must.Do(t, err)
	t.Cleanup(func() { r.Body.Close() })
	lines := bufio.NewScanner(r.Body)
	return func() string {
		for lines.Scan() {
			if kind, ok := strings.CutPrefix(lines.Text(), "event: "); ok && kind != "bookmark" && lines.Scan() {
				return kind + " " + lines.Text()
			}
		}
		must.Do(t, lines.Err())
		return "end"
	}
}

func register(server, name, addr string, header ...string) string {
	body := `{"ttl":600,"endpoints":[{"port":80,"addr":"` + addr + `"}]}`
	return call("PUT", server, "/v1/services/"+name+"/instances/at-"+strings.ReplaceAll(addr, ".", "-"), body, header...)[:3]
}

func member(c *mustertest.Cluster) string { return strings.TrimPrefix(c.Endpoints()[0], "http://") }
