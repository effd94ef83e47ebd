package main

import (
	"encoding/json"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
)

// The tests inspect the output of `make dist`.
const (
	made   = "../../dist"
	binary = "../../bin/linux-" + runtime.GOARCH + "/muster"
)

var (
	older = flag.String("older", "", "a program to upgrade from; the same if empty")
	base  = flag.String("root", "/", "root file system to install into; it is mounted read-only under an in-memory overlay")
)

// only returns the single file that matches pattern.
func only(t *testing.T, dir, pattern string) string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(dir, pattern))
	if err != nil || len(found) != 1 {
		t.Fatalf("%s in %s: %v, %v; run make dist first", pattern, dir, found, err)
	}
	path, err := filepath.Abs(found[0])
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// missing is like prereq.Missing, which this separate module cannot import.
func missing(t *testing.T, reason string) {
	t.Helper()
	if os.Getenv("MUSTERTEST_REQUIRE_ALL") != "" {
		t.Fatal(reason)
	}
	t.Skip(reason)
}

// runIsolated runs a script in new mount, PID and network namespaces. In the script, $root is the
// path of a writable copy of the root file system, unless env sets that variable.
func runIsolated(t *testing.T, script string, env ...string) {
	t.Helper()
	if os.Getuid() != 0 {
		missing(t, "installing packages requires root")
	}
	cmd := exec.CommandContext(t.Context(), "unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "bash", "-euo", "pipefail", "-c", `
ip link set lo up
if [ -z "${root:-}" ]; then
  mount -t tmpfs tmpfs "$work"
  mkdir "$work"/{upper,work,root}
  mount -t overlay overlay -o "lowerdir=$base,upperdir=$work/upper,workdir=$work/work" "$work/root" || exit 77
  root=$work/root
  mount -t proc proc "$root/proc"
  mount --rbind /dev "$root/dev"
fi
. ./containers.sh
`+script)
	cmd.Env = append([]string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C.UTF-8", "DEBIAN_FRONTEND=noninteractive", "base=" + *base, "work=" + t.TempDir()}, env...)
	cmd.WaitDelay = time.Second
	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	if cmd.ProcessState.ExitCode() == 77 {
		missing(t, "cannot mount an overlay on the root file system")
	}
	if err != nil {
		t.Error(err)
	}
}

// lifecycleScript is the test script for both package formats. The caller prepends shell functions
// that install, upgrade and remove the package.
const lifecycleScript = `
serve() {
  chroot --userspec=muster:muster --groups=muster "$root" env -i MUSTER_DATA_DIR=/var/lib/muster/data /usr/bin/muster server >>"$work/log" 2>&1 &
  server=$!
  healthy chroot "$root" muster ctl endpoint health
}
cp "$old" "$new" "$root/root/"
set -x
install_ "/root/${old##*/}"
test "$(chroot "$root" stat -c '%a %U' /var/lib/muster)" = '700 muster'
test "$(chroot "$root" stat -c '%a %G' /etc/muster/server.env)" = '640 muster'
test "$(chroot "$root" stat -c '%a %G' /etc/muster/agent.yaml)" = '640 muster'
cmp ../systemd/agent.yaml "$root/etc/muster/agent.yaml"
cmp ../systemd/link.env "$root/usr/share/muster/link.env"
test -e "$root/usr/lib/systemd/system/muster-link@.service"
cmp ../systemd/backup.env "$root/usr/share/muster/backup.env"
test -e "$root/usr/lib/systemd/system/muster-backup.service"
serve
test "$(chroot "$root" muster ctl put k v)" = OK
echo '# mine' >> "$root/etc/muster/server.env"
rm "$root/etc/muster/agent.yaml"

upgrade "/root/${new##*/}"
test "$(chroot "$root" muster ctl get k --print-value-only)" = v # the old program still serves
kill "$server"; wait "$server" || true
serve
test "$(chroot "$root" muster ctl get k --print-value-only)" = v
grep -q '# mine' "$root/etc/muster/server.env"
test ! -e "$root/etc/muster/agent.yaml" # the file would let the agent's unit start
kill "$server"; wait "$server" || true

remove
test ! -e "$root/usr/bin/muster"
test -d "$root/var/lib/muster/data"
`

// ownAgentFileScript checks that a first installation and an upgrade keep an operator's agent.yaml.
// The standard input is empty, so a prompt would fail.
const ownAgentFileScript = `
mkdir -p "$root/etc/muster"
echo '# mine' > "$root/etc/muster/agent.yaml"
install_ "/root/${old##*/}"
upgrade "/root/${new##*/}"
test "$(cat "$root"/etc/muster/agent.yaml*)" = '# mine'
`

// packages returns the packages of an older release and of this one.
func packages(t *testing.T, pattern string) []string {
	t.Helper()
	r, err := readRelease(binary)
	if err != nil {
		t.Fatal(err)
	}
	r.version = "0.0.0-alpha0"
	if *older != "" {
		r.binary = *older
	}
	stage, before := t.TempDir(), t.TempDir()
	if err := r.stage(stage, binary); err != nil {
		t.Fatal(err)
	}
	if err := r.writePackages(before, stage); err != nil {
		t.Fatal(err)
	}
	return []string{"old=" + only(t, before, pattern), "new=" + only(t, made, pattern)}
}

func TestTheDebianPackageInstallsStartsUpgradesWithDataAndIsPurged(t *testing.T) {
	t.Parallel()
	runIsolated(t, `
rm -f "$root/var/lib/man-db/auto-update" # indexing all manual pages takes 20 s
install_() { chroot "$root" dpkg -i "$1"; }
upgrade() { install_ "$1"; }
remove() { chroot "$root" dpkg -r muster; }`+lifecycleScript+`
test -z "$(chroot "$root" dpkg-query -W -f '${Conffiles}' muster)" # an upgrade would ask about these
touch "$root"/etc/muster/{agent.token,backup.env,link-us.env}
chroot "$root" dpkg -P muster
test ! -e "$root/var/lib/muster"
test ! -e "$root/etc/muster"
`+ownAgentFileScript+`
chroot "$root" dpkg -P muster
test ! -e "$root/etc/muster"
`, packages(t, "muster_*_"+runtime.GOARCH+".deb")...)
}

func TestTheRPMInstallsStartsUpgradesWithDataAndIsErased(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("rpm"); err != nil {
		missing(t, "rpm isn't here")
	}
	runIsolated(t, `
rpm_() { rpm --root "$root" --dbpath /var/lib/rpm "$@"; }
# The root has the scripts' programs, but its RPM database does not know them.
install_() {
	rpm_ --initdb
	grep '/usr/sbin/useradd is needed' <(rpm_ -i --test "$root$1" 2>&1)
	rpm_ -i --nodeps "$root$1"
}
upgrade() { rpm_ -U --nodeps "$root$1"; }
remove() { rpm_ -e muster; }`+lifecycleScript+ownAgentFileScript, packages(t, "*."+map[string]string{"amd64": "x86_64", "arm64": "aarch64"}[runtime.GOARCH]+".rpm")...)
}

func TestBuildIsReproducible(t *testing.T) {
	binaries, err := filepath.Glob("../../bin/linux-*/muster")
	if err != nil {
		t.Fatal(err)
	}
	// Simulate another git checkout, in which the files have different modification times.
	for _, pattern := range []string{"*", "scripts/*", "../systemd/*", "../systemd/*/*"} {
		files, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range files {
			info, err := os.Stat(name)
			if err != nil {
				t.Fatal(err)
			}
			// A changed time would repeat the tests that read the file.
			t.Cleanup(func() { _ = os.Chtimes(name, time.Time{}, info.ModTime()) })
			if err := os.Chtimes(name, time.Now(), time.Now()); err != nil {
				t.Fatal(err)
			}
		}
	}
	again := filepath.Join(t.TempDir(), "dist")
	if err := run(again, binary, binaries); err != nil {
		t.Fatal(err)
	}
	sums := func(dir string) string {
		text, err := os.ReadFile(filepath.Join(dir, "SHA256SUMS"))
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	if a, b := sums(made), sums(again); a != b {
		t.Errorf("first\n%s\nthen\n%s", a, b)
	}
}

func TestTheImageRunsAsItsUser(t *testing.T) {
	t.Parallel()
	root, c := unpackedImage(t)
	if c.User != user {
		t.Errorf("the user is %q", c.User)
	}
	runIsolated(t, `
inside() { env -i $environment /usr/sbin/chroot --userspec="$user" --groups= "$root" "$@"; }
inside $command >"$work/log" 2>&1 &
healthy inside $health
test "$(inside /usr/bin/muster ctl put k v)" = OK
`, "root="+root, "environment="+strings.Join(c.Env, " "), "user="+c.User, "command="+strings.Join(append(c.Entrypoint, c.Cmd...), " "), "health="+strings.Join(c.Healthcheck.Test[1:], " "))
}

// The test copies the image with skopeo, which reads every layer and checks its digest.
func TestSkopeoReadsTheImageInBothForms(t *testing.T) {
	t.Parallel()
	for _, form := range []string{"docker-archive:", "oci-archive:"} {
		if out, err := exec.Command("skopeo", "copy", form+only(t, made, "*-image.tar"), "dir:"+t.TempDir()).CombinedOutput(); err != nil {
			t.Errorf("%s %v: %s", form, err, out)
		}
	}
}

// unpackedImage returns the image's root file system and its run configuration.
func unpackedImage(t *testing.T) (root string, config v1.Config) {
	t.Helper()
	unpacked, root := t.TempDir(), t.TempDir()
	if out, err := exec.Command("tar", "-xf", only(t, made, "*-image.tar"), "-C", unpacked).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	image := imageFor(t, unpacked, runtime.GOARCH)
	files := mutate.Extract(image)
	defer files.Close()
	cmd := exec.Command("tar", "-x", "--same-owner", "--numeric-owner", "--same-permissions", "-C", root)
	cmd.Stdin = files
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	file, err := image.ConfigFile()
	if err != nil {
		t.Fatal(err)
	}
	return root, file.Config
}

// imageFor finds the image for one architecture in the same way as a container engine.
func imageFor(t *testing.T, dir, arch string) v1.Image {
	t.Helper()
	index, err := layout.ImageIndexFromPath(dir)
	if err != nil {
		t.Fatal(err)
	}
	outer, err := index.IndexManifest()
	if err != nil {
		t.Fatal(err)
	}
	all, err := index.ImageIndex(outer.Manifests[0].Digest)
	if err != nil {
		t.Fatal(err)
	}
	manifest, err := all.IndexManifest()
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range manifest.Manifests {
		if m.Platform.Architecture == arch {
			image, err := all.Image(m.Digest)
			if err != nil {
				t.Fatal(err)
			}
			return image
		}
	}
	t.Fatalf("no image for %s", arch)
	return nil
}

func TestVersionsAreOrderedByAllPackages(t *testing.T) {
	for from, want := range map[string]string{
		"v1.2.3":      "1.2.3",
		"v1.2.3-rc.1": "1.2.3-rc1",
		"v0.0.0-20261218182149-5328c8c42bde+dirty": "0.0.0-git20261218182149",
		"v1.2.4-0.20261218182149-5328c8c42bde":     "1.2.4-git20261218182149",
	} {
		if got, err := packageVersion(from); got != want || err != nil {
			t.Errorf("%s becomes %s, %v; want %s", from, got, err, want)
		}
	}
	if _, err := packageVersion("(devel)"); err == nil {
		t.Error("a binary without a version was accepted")
	}
}

func TestSBOMListsLinkedModules(t *testing.T) {
	text, err := os.ReadFile(only(t, made, "*-"+runtime.GOARCH+".cdx.json"))
	if err != nil {
		t.Fatal(err)
	}
	var bill struct {
		Components []struct{ Name, Version, Purl string }
	}
	if err := json.Unmarshal(text, &bill); err != nil {
		t.Fatal(err)
	}
	for _, c := range bill.Components {
		if c.Name == "go.etcd.io/raft/v3" && c.Version != "" && c.Purl == "pkg:golang/go.etcd.io/raft/v3@"+c.Version {
			return
		}
	}
	t.Errorf("raft isn't in %s", text)
}

// An archive unpacks into one directory, with files owned by root.
func TestArchiveHasOneTopLevelDirectory(t *testing.T) {
	out, err := exec.Command("tar", "-tvzf", only(t, made, "*-"+runtime.GOARCH+".tar.gz")).Output()
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(out)) {
		if f := strings.Fields(line); f[1] != "0/0" || !strings.HasPrefix(f[5], "muster-") {
			t.Error(line)
		}
	}
}
