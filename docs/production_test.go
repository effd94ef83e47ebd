package docs

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const (
	productionGuide = "operate/production.md"
	restoreGuide    = "operate/restore.md" // runs as a part of the runbooks that lead to it
)

// runbookPages run on the production fixture, and have no script in testdata.
var runbookPages = []string{
	"operate/damage.md",
	"operate/addresses.md", "operate/backup.md", "operate/host-groups.md", "operate/members.md", "operate/recover.md", "operate/snapshots.md", "operate/upgrade.md",
}

// tokenName matches the word that stands for a token, in a command's output or in a variable's value.
var tokenName = regexp.MustCompile(`\b(MEMBER|AGENT|BACKUP|US|EU)_TOKEN\b`)

// onSeparateHosts rewrites a guide's steps to run on the hosts of testdata/network.sh,
// which share no files or variables. Like a reader, the script pastes each printed token into the
// commands that name it. Nothing else passes from one command to another host.
func onSeparateHosts(t *testing.T, steps []step) {
	t.Helper()
	var printed []string
	for i := range steps {
		s := &steps[i]
		code := tokenName.ReplaceAllStringFunc(quote(s.code()), func(name string) string {
			if !slices.Contains(printed, name) {
				t.Fatalf("%s: no earlier command prints %s", s, name)
			}
			return `'"$` + name + `"'`
		})
		s.command = fmt.Sprintf("exec_on %s %s", s.host, code)
		s.host = ""
		if s.hooks["background"] != "" {
			continue
		}
		s.command = fmt.Sprintf(`printed=$(%s 2>&1); printf %%s "${printed:+$printed$'\n'}"`, s.command)
		if j := slices.IndexFunc(s.want, tokenName.MatchString); j >= 0 {
			printed = append(printed, s.want[j])
			s.command += fmt.Sprintf(`; %s=$(grep ^muster1 <<< "$printed")`, s.want[j])
			s.want[j] = "muster1…"
		}
	}
}

// TestPagesPrintWhatTheySay runs the commands that this test counts.
func TestProductionGuideNeedsFewCommands(t *testing.T) {
	steps := readSteps(t, productionGuide)
	link := slices.IndexFunc(steps, func(s step) bool { return strings.Contains(s.command, "--for link") })
	if link < 0 || link > 12 || len(steps)-link > 4 {
		t.Fatalf("the guide has %d commands, and links clusters from index %d on; want at most 12, and then at most 4", len(steps), link)
	}
	// A command must not hide others, or copy files. Sorting its output is only for display.
	single := regexp.MustCompile(`^(MUSTER_\w+=\w+ )*(muster|dig) [\w @.:/+-]+$`)
	var all strings.Builder
	for _, s := range steps {
		if command := strings.TrimSuffix(s.command, " | sort -t, -k3"); s.host == "" || !single.MatchString(command) {
			t.Errorf("%s: want one muster or dig command on a named host", s)
		}
		fmt.Fprintln(&all, s)
	}
	for pattern, want := range map[string]int{
		`muster server`: 3, `muster agent`: 2, `--service \S+/health`: 1, `muster ctl console`: 1, `muster link`: 1, `\$ dig `: 2,
	} {
		if got := len(regexp.MustCompile(pattern).FindAllString(all.String(), -1)); got != want {
			t.Errorf("%d commands match %q; want %d", got, pattern, want)
		}
	}
	// Commands in other kinds of block would be neither counted nor run.
	text, err := os.ReadFile(productionGuide)
	if err != nil {
		t.Fatal(err)
	}
	counted, _, found := strings.Cut(string(text), "\n## Under systemd\n")
	if !found || strings.Count(counted, "```") != 2*strings.Count(counted, "```console") {
		t.Error(`all code before the section "Under systemd" must be in console blocks`)
	}
}
