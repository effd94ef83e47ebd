package cli

import (
	"slices"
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

func findCommand(t *testing.T, path string) *cobra.Command {
	t.Helper()
	cmd, rest, err := commandTrees()[0].Find(strings.Fields(path))
	if err != nil || len(rest) > 0 {
		t.Fatalf("there is no command %q: %v", path, err)
	}
	return cmd
}

// helpPage returns what a program prints for the given arguments.
func helpPage(t *testing.T, program, args string) string {
	t.Helper()
	page, err := command(t, program, nil, strings.Fields(args)...).Output()
	if err != nil {
		t.Fatalf("%s %s: %v", program, args, err)
	}
	return string(page)
}

func TestShortHelpFitsTwoScreens(t *testing.T) {
	for _, c := range []struct{ path, usual, rare string }{
		{"server", "--enroll-file", "--log-level"},
		{"agent", "--enroll-file", "--log-level"},
		{"registrar run", "--enroll-file", "--log-level"},
		{"ctl", "--profile", "--keepalive-time"},
	} {
		short := helpPage(t, "muster", c.path+" -h")
		if n := strings.Count(short, "\n"); n > 50 {
			t.Errorf("%s -h has %d lines", c.path, n)
		}
		for _, want := range []string{"Examples:", c.usual, "'muster " + c.path + " --help'"} {
			if !strings.Contains(short, want) {
				t.Errorf("%s -h lacks %q", c.path, want)
			}
		}

		if !strings.Contains(helpPage(t, "muster", c.path+" --help"), c.rare) {
			t.Errorf("%s --help lacks %s", c.path, c.rare)
		}
	}
}

func TestShortHelpOfCtlNamesEveryCommand(t *testing.T) {
	_, list, _ := strings.Cut(helpPage(t, "muster", "ctl -h"), "Commands:")
	list, _, _ = strings.Cut(list, "\n\n")
	names := strings.Fields(strings.ReplaceAll(list, ",", ""))
	long := helpPage(t, "muster", "ctl --help")

	for _, sub := range listed(findCommand(t, "ctl")) {
		if !slices.Contains(names, sub.Name()) {
			t.Errorf("ctl -h lacks %s", sub.Name())
		}
		if !strings.Contains(long, "\n  "+sub.Name()+"  ") {
			t.Errorf("ctl --help lacks the summary of %s", sub.Name())
		}
	}
}

func TestEtcdctlHasNoShortHelp(t *testing.T) {
	if short, long := helpPage(t, "etcdctl", "-h"), helpPage(t, "etcdctl", "--help"); short != long {
		t.Errorf("etcdctl -h prints\n%s\nwant\n%s", short, long)
	}
}

func TestTheSummaryOfDowngradeSaysThatItIsRejected(t *testing.T) {
	for _, path := range []string{"ctl downgrade", "ctl downgrade enable"} {
		if got := findCommand(t, path).Short; !strings.Contains(got, "Muster rejects it") {
			t.Errorf("the summary of %s is %q", path, got)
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
