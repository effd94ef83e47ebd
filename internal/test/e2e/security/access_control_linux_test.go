package security

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// This test follows docs/operate/tls.md and docs/guides/network.md in order, on four hosts and an
// operator's machine. Each has its own network namespace and directory.
func TestNetworkGuidesProduceSecuredCluster(t *testing.T) {
	slot.Parallel(t)
	prereq.Namespaces(t)
	prereq.Programs(t, "curl", "dig")
	dir := t.TempDir()
	if err := os.Symlink(harness.Muster, filepath.Join(dir, "muster")); err != nil {
		t.Fatal(err)
	}
	write := func(name, text string) {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	// extract finds the matches of pattern in a page. It writes the first capture group of each
	// match to the next of the named files.
	extract := func(page, pattern string, names ...string) {
		found := regexp.MustCompile(pattern).FindAllStringSubmatch(page, -1)
		if len(found) < len(names) {
			t.Fatalf("found %d matches of %q; want one for each of %q", len(found), pattern, names)
		}
		for i, name := range names {
			write(name, found[i][1])
		}
	}
	tls := string(harness.Read(t, "../../../../docs/operate/tls.md"))
	commands := func(prefix string) string {
		found := regexp.MustCompile(`(?m)^\$ `+prefix+`.*\n`).FindAllString(tls, -1)
		return strings.ReplaceAll(strings.Join(found, ""), "$ ", "")
	}
	write("issue", commands("muster pki "))
	write("connect", commands("export MUSTERCTL_"))
	extract(tls, "(?s)```ini\n(.*?)```", "settings")
	extract(string(harness.Read(t, "../../../../docs/guides/network.md")), "(?s)```sh\n(.*?)```",
		"password", "users", "role", "agent")
	write("network.sh", string(harness.Read(t, "../../../../docs/testdata/network.sh")))
	r := harness.RunProgram(t, nil, "", "unshare", "-rnm", "--kill-child", "--pid", "--fork",
		"--mount-proc", "bash", "-c", hosts, dir)
	for _, want := range []string{
		"https://10.0.0.1:2379 is healthy", "https://10.0.0.2:2379 is healthy", "https://10.0.0.3:2379 is healthy",
		"anne reads hello", "anne may not read /theirs", "default, web, 1, 1", "h1 has a host record", "h1 may not register db",
	} {
		if !strings.Contains(r.Stdout, want) {
			t.Errorf("output lacks %q:\n%s%s", want, r.Stdout, r.Stderr)
		}
	}
}

// hosts is the shell script that sets up the hosts and acts as the operator. It supplies the
// password when `--user root` prompts for it.
const hosts = `cd $0; export PATH=$0:$PATH
work=$0/work; . ./network.sh; add_network
for i in 1 2 3; do add_host m$i 10.0.0.$i; done
add_host h1 10.0.0.11
muster() { command muster "$@" <<< 'open sesame'; }

. ./issue > /dev/null
for i in 1 2 3; do
  home=work/hosts/m$i/home; cp -r pki/m$i $home/tls; echo 'open sesame' > $home/root-password
  sed "s/=m1$/=m$i/; /LISTEN/s/10.0.0.1/10.0.0.$i/; s|/etc/muster/||" settings password > $home/server.env
  exec_on m$i 'set -a; . ./server.env; muster server' > m$i.log 2>&1 &
done
for i in 1 2 3; do
  for n in $(seq 400); do grep -q 'ready to serve client requests' m$i.log && break; sleep 0.1; done
done
. ./connect
muster ctl endpoint health
. ./users
[ "$(muster ctl get --print-value-only /app/greeting)" = hello ] && echo anne reads hello
muster ctl get /theirs 2>&1 | grep -q 'permission denied' && echo anne may not read /theirs
. ./role
cp -r pki/h1 work/hosts/h1/home
# Any server on port 8080 passes the service's check.
exec_on h1 'muster gateway start --listen-addr 0.0.0.0:8080 --endpoints https://10.0.0.1:2379' > web.log 2>&1 &
for n in $(seq 400); do (: > /dev/tcp/10.0.0.11/8080) 2> /dev/null && break; sleep 0.1; done
exec_on h1 "$(cat agent)" > h1.log 2>&1 &
for n in $(seq 400); do muster ctl --user root service list 2> /dev/null | grep 'web, 1' && break; sleep 0.1; done
muster ctl --user root get /muster/hosts/h1 2> /dev/null | grep -q 10.0.0.11 && echo h1 has a host record
MUSTERCTL_CERT=pki/h1/client.crt MUSTERCTL_KEY=pki/h1/client.key muster ctl put /muster/v1/inst/default/db/x x 2>&1 |
  grep -q 'permission denied' && echo h1 may not register db
tail -n 3 *.log >&2`
