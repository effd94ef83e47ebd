package cli

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/cli/ctl"
	"github.com/musterhq/muster/cmd/internal/cli/ctlv2"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/internal/process/config"
)

// commandTrees returns muster, etcdctl's v2 commands and etcdutl, prepared as Run prepares them.
func commandTrees() []*cobra.Command {
	muster, _ := buildCommand([]string{"muster"}, wholeTree)
	muster.InitDefaultCompletionCmd()
	v2 := ctlv2.Command("ctl", "muster ctl --api 2")
	v2.Annotations[cobra.CommandDisplayNameAnnotation] = "muster ctl --api 2"
	trees := []*cobra.Command{muster, v2, ctl.Etcdutl()}
	for _, root := range trees {
		config.Flags(root)
	}
	return trees
}

// walk calls visit for cmd and all commands below it, including hidden ones.
func walk(cmd *cobra.Command, visit func(*cobra.Command)) {
	visit(cmd)
	for _, sub := range cmd.Commands() {
		walk(sub, visit)
	}
}

func TestHelpFitsATerminal(t *testing.T) {
	const width, flagsPerScreen = 80, 13
	for _, root := range commandTrees() {
		walk(root, func(cmd *cobra.Command) {
			for _, s := range help.Sections(cmd) {
				if len(s.Flags) > flagsPerScreen {
					t.Errorf("%s has %d flags under %q: divide them with help.Group", cmd.CommandPath(), len(s.Flags), s.Title)
				}
			}
			var page strings.Builder
			cmd.SetOut(&page)
			cmd.InitDefaultHelpFlag()
			if err := cmd.Help(); err != nil {
				t.Fatal(err)
			}
			for line := range strings.SplitSeq(page.String(), "\n") {
				if n := utf8.RuneCountInString(line); n > width {
					t.Errorf("%s --help has a line of %d columns:\n%s", cmd.CommandPath(), n, line)
				}
			}
		})
	}
}

// A flag without a group would be listed before the usual ones.
func TestEveryFlagOfADaemonIsInAGroup(t *testing.T) {
	for _, path := range []string{"server", "agent", "registrar run", "link", "backup run", "dns", "grpc-proxy start", "ctl"} {
		if s := help.Sections(findCommand(t, path))[0]; s.Title == "Flags" {
			t.Errorf("muster %s --%s is in no group", path, s.Flags[0].Name)
		}
	}
}

func TestThePKICommandsAreListedOnce(t *testing.T) {
	for _, shown := range findCommand(t, "ctl pki").Commands() {
		if other := findCommand(t, "pki "+shown.Name()); shown.Hidden || !other.Hidden || !other.Runnable() {
			t.Errorf("%s must be listed, and %s must work but be hidden", shown.CommandPath(), other.CommandPath())
		}
	}
}

func TestTheLaboratoryCommandsAreRunnableButNotListed(t *testing.T) {
	bench := findCommand(t, "bench")
	var page strings.Builder
	bench.SetOut(&page)
	if err := bench.Help(); err != nil {
		t.Fatal(err)
	}

	for _, name := range []string{
		"compare", "compare-blocking", "compare-discovery", "compare-dns", "recipes", "soak-memory",
	} {
		cmd := findCommand(t, "bench "+name)
		if !cmd.Runnable() {
			t.Errorf("%s cannot be run", cmd.CommandPath())
		}
		if strings.Contains(page.String(), "\n  "+name+" ") {
			t.Errorf("the help lists %s", cmd.CommandPath())
		}
		if strings.Contains(renderPage(bench), roff(pageName(cmd))) {
			t.Errorf("the manual page lists %s", cmd.CommandPath())
		}
	}
}

func findCommand(t *testing.T, path string) *cobra.Command {
	t.Helper()
	cmd, rest, err := commandTrees()[0].Find(strings.Fields(path))
	if err != nil || len(rest) > 0 {
		t.Fatalf("there is no command %q: %v", path, err)
	}
	return cmd
}

func TestShortHelpOfADaemonFitsTwoScreens(t *testing.T) {
	for _, daemon := range []string{"server", "agent"} {
		short, err := command(t, "muster", nil, daemon, "-h").Output()
		if n := strings.Count(string(short), "\n"); err != nil || n > 50 {
			t.Errorf("%s -h has %d lines: %v", daemon, n, err)
		}
		for _, want := range []string{"Examples:", "--enroll-file", "'muster " + daemon + " --help'"} {
			if !strings.Contains(string(short), want) {
				t.Errorf("%s -h lacks %q", daemon, want)
			}
		}

		long, err := command(t, "muster", nil, daemon, "--help").Output()
		if err != nil || !strings.Contains(string(long), "--log-level") {
			t.Errorf("%s --help lacks the other flags: %v", daemon, err)
		}
	}
}

func TestEveryTopLevelCommandIsInAGroup(t *testing.T) {
	for _, cmd := range listed(commandTrees()[0]) {
		if cmd.GroupID == "" {
			t.Errorf("%s is in no group", cmd.CommandPath())
		}
	}
}
