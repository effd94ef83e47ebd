package cli

import (
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
)

func countCommands(root *cobra.Command) (n int) {
	walk(root, func(*cobra.Command) { n++ })
	return n
}

func TestACommandLineBuildsOnlyWhatItNeeds(t *testing.T) {
	for line, want := range map[string]int{
		"muster ctl get a":                       3,
		"muster ctl --endpoints get put a b":     3,
		"muster ctl -w json lock a -- sh -c put": 3,
		"etcdctl --hex get a":                    2,
		"muster registrar run --name a -- sleep": 1 + countCommands(registrarCommand()),
		"muster version":                         2,
	} {
		if root, _ := buildNeeded(strings.Fields(line)); countCommands(root) != want {
			t.Errorf("%s: built %d commands, want %d", line, countCommands(root), want)
		}
	}

	for _, line := range []string{
		"muster", "muster --help", "muster help ctl", "muster man dir", "muster completion bash", "muster dns list",
		"muster __complete ctl g", "muster ctl", "muster ctl -h get", "muster ctl get --help", "muster ctl queue",
		"muster ctl gte a", "muster ctl queue push a", "muster ctl get --recursive a", "etcdctl __complete get",
	} {
		got, _ := buildNeeded(strings.Fields(line))
		want, _ := buildCommand(strings.Fields(line), wholeTree)
		if countCommands(got) != countCommands(want) {
			t.Errorf("%s: built %d commands, want all %d", line, countCommands(got), countCommands(want))
		}
	}
}

func TestEachBranchIsBuiltUnderItsName(t *testing.T) {
	whole, _ := buildCommand([]string{"muster"}, wholeTree)
	for _, want := range append(listed(whole), listed(child(whole, "ctl"))...) {
		root, args := buildCommand(strings.Fields(want.CommandPath()), namedBranch)
		got := resolve(root, args).cmd
		if got.CommandPath() != want.CommandPath() {
			t.Errorf("%s leads to %s", want.CommandPath(), got.CommandPath())
		}
	}
}

// Every command pays for the initializers of all packages. Use lazyregexp or sync.OnceValue for a
// package-level value that is expensive to compute.
func TestInitializersAllocateLittle(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped with -short: needs the muster binary")
	}
	const eachLimit, ownLimit, totalLimit = 32 << 10, 96 << 10, 2500 << 10
	cmd := exec.Command(must.Have(cluster.Build(t.TempDir()))(t), "version")
	cmd.Env = []string{"GODEBUG=inittrace=1"}
	trace := string(must.Have(cmd.CombinedOutput())(t))

	own, total := 0, 0
	for _, m := range regexp.MustCompile(`(?m)^init (\S+) .* (\d+) bytes`).FindAllStringSubmatch(trace, -1) {
		pkg, size := m[1], must.Have(strconv.Atoi(m[2]))(t)
		total += size
		// Generated packages fill protobuf's shared maps, whose growth falls on a random one of them.
		if !strings.HasPrefix(pkg, "github.com/musterhq/muster/") || strings.HasSuffix(pkg, "pb") {
			continue
		}
		own += size
		if size > eachLimit {
			t.Errorf("%s allocates %d bytes at start, want at most %d", pkg, size, eachLimit)
		}
	}
	if own == 0 || own > ownLimit || total > totalLimit {
		t.Errorf("got %d bytes at start, %d in Muster; want at most %d and %d", total, own, totalLimit, ownLimit)
	}
}
