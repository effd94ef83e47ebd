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

var rewrite = flag.Bool("write", false, "regenerate docs/reference/etcd-flags.md")

const flagsPage = "../../docs/reference/etcd-flags.md"

// etcdFlags returns the headings and flags in the recorded output of `etcd --help`, in order.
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

// TestThePageOfEtcdsFlagsIsTrue checks that the server accepts every flag in etcd's help and that
// the reference page is up to date. To regenerate the page, run `go test ./core/server -run
// FlagsIsTrue -write`.
func TestThePageOfEtcdsFlagsIsTrue(t *testing.T) {
	cfg := Default()
	ours := pflag.NewFlagSet("server", pflag.ContinueOnError)
	cfg.AddFlags(ours)
	headings, flags := etcdFlags(t)

	var page strings.Builder
	page.WriteString(`# etcd flags

` + "`muster server`" + ` accepts every flag of etcd 3.7. [The configuration reference](configuration.md) describes those that have an effect.
Each flag can also be set with an environment variable
(` + "`MUSTER_DATA_DIR`, else `ETCD_DATA_DIR`" + `) or in the file given by ` + "`--config-file`" + `.
A flag overrides the environment, and the environment overrides the file.

This page is generated. To update it, run ` + "`go test ./core/server -run FlagsIsTrue -write`" + `.

## Flags with an effect

| Group in etcd's help | Flags |
|---|---|
`)
	known := 0
	var reasons []string
	ignored := map[string][]string{}
	for _, h := range headings {
		var effective []string
		for _, name := range flags[h] {
			fl := ours.Lookup(name)
			if fl == nil {
				t.Errorf("--%s: this etcd flag is not accepted", name)
				continue
			}
			known++
			reason := whyIgnored(fl)
			if reason == "" {
				effective = append(effective, name)
				continue
			}
			if ignored[reason] == nil {
				reasons = append(reasons, reason)
			}
			ignored[reason] = append(ignored[reason], name)
		}
		if len(effective) > 0 {
			fmt.Fprintf(&page, "| %s | `--%s` |\n", h, strings.Join(effective, "`, `--"))
		}
	}
	page.WriteString(`
## Flags without an effect

If the value of one of these flags requests behaviour that differs from Muster's, the member logs a warning with the reason.

| Flags | Reason |
|---|---|
`)
	escape := strings.NewReplacer("|", "\\|", "<", "&lt;")
	for _, reason := range reasons {
		fmt.Fprintf(&page, "| `--%s` | %s |\n", strings.Join(ignored[reason], "`, `--"), escape.Replace(reason))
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

// whyIgnored returns the reason why a flag has no effect, or "" if it has one.
func whyIgnored(fl *pflag.Flag) string {
	switch v := fl.Value.(type) {
	case *ignoredFlag:
		if v.allowed != nil {
			return "only the default is accepted: " + v.reason
		}
		return v.reason
	case gates:
		return "feature gates cannot be changed: `" + featureGates().String() + "`"
	}
	return ""
}

func TestIgnoredFlagWarnsOnlyForNonDefaultValues(t *testing.T) {
	for _, c := range []struct {
		args []string
		env  []string
		want []string
	}{
		{args: []string{"--max-wals=5", "--pre-vote", "--logger=zap", "--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true"}},
		{args: []string{"--max-wals", "3"}, want: []string{"--max-wals: this flag has no effect: log entries are kept"}},
		{args: []string{"--pre-vote=false"}, want: []string{"--pre-vote: this flag has no effect: pre-vote is always enabled"}},
		{env: []string{"ETCD_BACKEND_BATCH_LIMIT=9"}, want: []string{"--backend-batch-limit: "}},
		// Tests from the etcd project look for this text.
		{args: []string{"--bootstrap-defrag-threshold-megabytes=1"}, want: []string{"Skipping defragmentation"}},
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
			t.Errorf("startup log attributes = %v", cfg.Logged)
		}
	}
	for _, args := range [][]string{{"--discovery=https://discovery.etcd.io/x"}, {"--proxy=on"}, {"--feature-gates=Nonsense=true"}, {"--pre-vote=maybe"}} {
		if _, _, _, err := parseArgs(t, args, nil); err == nil {
			t.Errorf("%v was accepted", args)
		}
	}
}
