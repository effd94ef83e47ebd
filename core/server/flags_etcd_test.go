package server

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

var rewrite = flag.Bool("write", false, "write docs/reference/etcd-flags.md anew")

const flagsPage = "../../docs/reference/etcd-flags.md"

// etcdFlags are the flags in the text that `etcd --help` prints, by heading, in its order.
func etcdFlags(t *testing.T) (headings []string, flags map[string][]string) {
	t.Helper()
	help, err := os.ReadFile("testdata/etcd-3.7.3-help.txt")
	if err != nil {
		t.Fatal(err)
	}
	heading := regexp.MustCompile(`^([A-Z][^:]*):$`)
	option := regexp.MustCompile(`^  --([a-z0-9-]+)`)
	flags = map[string][]string{}
	for line := range strings.Lines(string(help)) {
		if m := heading.FindStringSubmatch(strings.TrimSpace(line)); m != nil && !strings.HasPrefix(line, " ") && m[1] != "Usage" {
			headings = append(headings, m[1])
		} else if m := option.FindStringSubmatch(line); m != nil && len(headings) > 0 {
			last := headings[len(headings)-1]
			flags[last] = append(flags[last], m[1])
		}
	}
	return headings, flags
}

// TestThePageOfEtcdsFlagsIsTrue holds three against each other: what etcd's help lists, what
// this program takes, and what the page says. `go test ./core/server -run FlagsIsTrue -write`
// writes the page.
func TestThePageOfEtcdsFlagsIsTrue(t *testing.T) {
	cfg := Default()
	ours := pflag.NewFlagSet("server", pflag.ContinueOnError)
	cfg.AddFlags(ours)
	headings, flags := etcdFlags(t)

	var page strings.Builder
	page.WriteString(`# etcd's flags

Every flag of ` + "`etcd --help`" + ` 3.7, under its headings, and what it does in ` + "`muster server`" + `. Each is also an environment variable
(` + "`MUSTER_DATA_DIR`, else `ETCD_DATA_DIR`" + `) and a field of the file given by ` + "`--config-file`" + `; a flag wins over the environment, that over the file.
*No effect*: it is taken, and whoever asks for something else than what happens anyway finds a warning with the reason in the log.
This page is generated; a test holds it against the program and against etcd's own help.
`)
	known := 0
	for _, h := range headings {
		fmt.Fprintf(&page, "\n## %s\n\n| flag | here |\n|---|---|\n", h)
		for _, name := range flags[h] {
			fl := ours.Lookup(name)
			if fl == nil {
				t.Errorf("--%s: etcd has it and this program doesn't take it", name)
				continue
			}
			known++
			fmt.Fprintf(&page, "| `--%s` | %s |\n", name, strings.NewReplacer("|", "\\|", "<", "&lt;").Replace(state(fl)))
		}
	}
	if known < 110 {
		t.Fatalf("only %d flags are found in etcd's help", known)
	}
	if *rewrite {
		if err := os.WriteFile(flagsPage, []byte(page.String()), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	has, err := os.ReadFile(flagsPage)
	if err != nil {
		t.Fatal(err)
	}
	if string(has) != page.String() {
		t.Errorf("docs/reference/etcd-flags.md is out of date: run `go test ./core/server -run FlagsIsTrue -write`")
	}
}

func state(fl *pflag.Flag) string {
	switch v := fl.Value.(type) {
	case *moot:
		if v.only != nil {
			return "refused, but for its default: " + v.why
		}
		return "no effect: " + v.why
	case gates:
		return "no effect: what these gates are for is always so here, or never: `" + featureGates().String() + "`"
	}
	return fl.Usage
}

func TestASettingWithoutEffectIsWarnedOfOnceIfItAsksForSomething(t *testing.T) {
	for _, c := range []struct {
		args []string
		env  []string
		want []string
	}{
		{args: []string{"--max-wals=5", "--pre-vote", "--logger=zap", "--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true"}},
		{args: []string{"--max-wals", "3"}, want: []string{"--max-wals: it has no effect: the log is kept"}},
		{args: []string{"--pre-vote=false"}, want: []string{"--pre-vote: it has no effect: it is always on"}},
		{env: []string{"ETCD_BACKEND_BATCH_LIMIT=9"}, want: []string{"--backend-batch-limit: "}},
		{args: []string{"--bootstrap-defrag-threshold-megabytes=1"}, want: []string{"Skipping defragmentation"}}, // etcd's words, looked for by its tests
		{args: []string{"--feature-gates=SetMemberLocalAddr=true"}, want: []string{"--feature-gates: SetMemberLocalAddr is always false"}},
	} {
		cfg, _, warnings, err := parseArgs(t, c.args, c.env)
		if err != nil || len(warnings) != len(c.want) {
			t.Errorf("%v %v: %q, %v", c.args, c.env, warnings, err)
			continue
		}
		for i, w := range c.want {
			if !strings.Contains(warnings[i], w) {
				t.Errorf("%v %v: %q, want %q", c.args, c.env, warnings[i], w)
			}
		}
		if len(c.args) == 2 && !slices.Equal(cfg.Logged, []any{"max-wals", int64(3)}) && c.args[0] == "--max-wals" {
			t.Errorf("the log's first line will have %v", cfg.Logged)
		}
	}
	for _, args := range [][]string{{"--discovery=https://discovery.etcd.io/x"}, {"--proxy=on"}, {"--feature-gates=Nonsense=true"}, {"--pre-vote=maybe"}} {
		if _, _, _, err := parseArgs(t, args, nil); err == nil {
			t.Errorf("%v was taken", args)
		}
	}
}
