package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// This test follows docs/operate/tls.md and docs/guides/network.md in order, on three hosts and an
// operator's machine. Each has its own network namespace and directory.
func TestNetworkGuidesProduceSecuredCluster(t *testing.T) {
	t.Parallel()
	if exec.Command("unshare", "-rnm", "true").Run() != nil {
		t.Skip("needs permission to create network namespaces")
	}
	dir := t.TempDir()
	if err := os.Symlink(muster, filepath.Join(dir, "muster")); err != nil {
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
	tls := string(read(t, "../../../docs/operate/tls.md"))
	commands := func(prefix string) string {
		found := regexp.MustCompile(`(?m)^\$ `+prefix+`.*\n`).FindAllString(tls, -1)
		return strings.ReplaceAll(strings.Join(found, ""), "$ ", "")
	}
	write("issue", commands("muster pki "))
	write("connect", commands("export MUSTERCTL_"))
	extract(tls, "(?s)```ini\n(.*?)```", "settings")
	extract(string(read(t, "../../../docs/guides/network.md")), "(?s)```sh\n(.*?)```", "password", "users", "agent", "registrar")
	r := runProgram(t, nil, "", "unshare", "-rnm", "--kill-child", "--pid", "--fork", "bash", "-c", hosts, dir)
	for _, want := range []string{
		"https://10.0.0.1:2379 is healthy", "https://10.0.0.2:2379 is healthy", "https://10.0.0.3:2379 is healthy",
		"anne reads hello", "anne may not read /theirs", "default, web, 1, 1",
	} {
		if !strings.Contains(r.stdout, want) {
			t.Errorf("output lacks %q:\n%s%s", want, r.stdout, r.stderr)
		}
	}
}

// hosts is the shell script that sets up the hosts and acts as the operator. It supplies the
// password when `--user root` prompts for it.
const hosts = `cd $0; export PATH=$0:$PATH
mount -t tmpfs none /run; mkdir /run/netns; ip link set lo up
ip link add br0 type bridge; ip addr add 10.0.0.100/24 dev br0; ip link set br0 up
for i in 1 2 3; do
  ip netns add h$i; ip link add v$i type veth peer name eth0 netns h$i; ip link set v$i master br0 up
  ip -n h$i addr add 10.0.0.$i/24 dev eth0; ip -n h$i link set eth0 up; ip -n h$i link set lo up
done
muster() { command muster "$@" <<< 'open sesame'; }

. ./issue > /dev/null
for i in 1 2 3; do
  mkdir host$i; cp -r pki/m$i host$i/tls; echo 'open sesame' > host$i/root-password
  sed "s/=m1$/=m$i/; /LISTEN/s/10.0.0.1/10.0.0.$i/; s|/etc/muster|$0/host$i|" settings password > host$i/server.env
  (cd host$i; set -a; . ./server.env; ip netns exec h$i muster server > log 2>&1 &)
done
for i in 1 2 3; do
  for n in $(seq 400); do grep -q 'ready to serve client requests' host$i/log && break; sleep 0.1; done
done
. ./connect
muster ctl endpoint health
. ./users
[ "$(muster ctl get --print-value-only /app/greeting)" = hello ] && echo anne reads hello
muster ctl get /theirs 2>&1 | grep -q 'permission denied' && echo anne may not read /theirs
. ./agent
cp -r pki/agent host3
(cd host3; ip netns exec h3 bash ../registrar > registrar.log 2>&1 &)
for n in $(seq 400); do muster ctl --user root service list 2> /dev/null | grep web && break; sleep 0.1; done
tail -n 3 host?/log host3/registrar.log >&2`
