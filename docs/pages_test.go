// Package docs holds what is written for users, and the test that runs its commands.
package docs

import (
	"bytes"
	"compress/bzip2"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/program"
)

// tourStep is one command of a page with the output printed there.
type tourStep struct {
	command string
	want    []string
}

// tour reads a page's console blocks: "$ " starts a command, what follows
// up to the next one is its output, and … stands for whatever differs from run to run.
func tour(t *testing.T, page string) []tourStep {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	var steps []tourStep
	inside := false
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSuffix(line, "\n")
		switch {
		case line == "```console":
			inside = true
		case line == "```":
			inside = false
		case !inside:
		case strings.HasPrefix(line, "$ "):
			steps = append(steps, tourStep{command: line[2:]})
		case len(steps) == 0:
			t.Fatalf("output before any command: %q", line)
		default:
			s := &steps[len(steps)-1]
			s.want = append(s.want, line)
		}
	}
	return steps
}

// The tour and the handbook run word for word, each page in a folder of its own
// and, where the system allows it, in a network namespace of its own, since they use the default ports.
func TestPagesPrintWhatTheySay(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the pages' scripts need Linux's unshare")
	}
	bin := t.TempDir()
	built, err := program.Build(t.TempDir())
	if err == nil {
		err = os.Symlink(built, filepath.Join(bin, "muster"))
	}
	if err != nil {
		t.Fatal(err)
	}
	var pages []string
	for _, folder := range []string{"*/*.md", "../README*.md"} {
		found, err := filepath.Glob(folder)
		if err != nil {
			t.Fatal(err)
		}
		pages = append(pages, found...)
	}
	apart := exec.Command("unshare", "-rn", "true").Run() == nil
	// One that also goes on where another one ends is tried behind it, too, in its shell.
	goesOn := map[string]string{"operate/tls.md": "operate/backup.md"}
	tried := 0
	for _, page := range pages {
		steps := tour(t, page)
		if next := goesOn[page]; next != "" {
			steps = append(steps, tour(t, next)...)
		}
		if strings.HasPrefix(page, "../README") { // its member runs in another terminal
			const member = "muster server 2> server.log & until muster ctl endpoint health > /dev/null 2>&1; do sleep 0.1; done"
			steps = append([]tourStep{{command: member}}, steps...)
		}
		if len(steps) > 0 {
			tried++
			t.Run(filepath.Base(page), func(t *testing.T) {
				if apart {
					t.Parallel()
				}
				dir := t.TempDir()
				if page == "operate/from-etcd.md" {
					leaveEtcd(t, dir)
				}
				runTour(t, bin, dir, apart, steps)
			})
		}
	}
	if tried < 10 {
		t.Errorf("%d pages have commands: the search is broken", tried)
	}
}

// leaveEtcd puts the data directory of an etcd that was killed where etcd has it.
func leaveEtcd(t *testing.T, dir string) {
	t.Helper()
	packed, err := os.Open("../internal/test/e2e/testdata/etcd/killed-3.7.3.tar.bz2")
	if err != nil {
		t.Fatal(err)
	}
	defer packed.Close()
	cmd := exec.Command("tar", "-x", "--one-top-level=default.etcd")
	cmd.Dir, cmd.Stdin = dir, bzip2.NewReader(packed)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

func runTour(t *testing.T, bin, dir string, apart bool, steps []tourStep) {
	t.Helper()
	const marker = "=== step %d ===\n"
	var script strings.Builder
	fmt.Fprintf(&script, "ip link set lo up 2>/dev/null\nexport PATH=%q:$PATH\ntrap 'for p in $(jobs -p); do kill $p; wait $p; done 2>/dev/null' EXIT\n", bin)
	for i, s := range steps {
		fmt.Fprintf(&script, "printf '"+strings.ReplaceAll(marker, "\n", "\\n")+"'\n%s\n", i, s.command)
	}
	args := []string{"bash", "-c", script.String()}
	if apart {
		args = append([]string{"unshare", "-rn"}, args...)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir = dir
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	cmd.WaitDelay = 5 * time.Second
	if err := cmd.Run(); err != nil {
		t.Logf("script: %v", err)
	}
	rest := out.String()
	for i, s := range steps {
		head := fmt.Sprintf(marker, i)
		_, after, ok := strings.Cut(rest, head)
		if !ok {
			t.Fatalf("the script ended before step %d (%s):\n%s", i, s.command, rest)
		}
		got, _, _ := strings.Cut(after, fmt.Sprintf(marker, i+1))
		rest = after
		if !matchesPrinted(s.want, got) {
			t.Errorf("$ %s\nprinted\n%s\nbut the page says\n%s", s.command, got, strings.Join(s.want, "\n"))
		}
	}
	if t.Failed() {
		logs, err := filepath.Glob(filepath.Join(dir, "*.log"))
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range logs {
			log, err := os.ReadFile(name)
			t.Logf("%s (%v):\n%s", filepath.Base(name), err, log)
		}
	}
}

// matchesPrinted compares line by line; … matches any part of a line.
func matchesPrinted(want []string, got string) bool {
	pattern := "(?s)^"
	for _, w := range want {
		pattern += strings.ReplaceAll(regexp.QuoteMeta(w), "…", "[^\n]*") + "\n"
	}
	return regexp.MustCompile(pattern + "$").MatchString(got)
}
