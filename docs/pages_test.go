// Package docs holds the manual and the tests that run its commands. testdata/README.md describes
// how a page is tested.
package docs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A step is one command of a page, with the output that the page shows for it.
type step struct {
	host    string // the host that the prompt names; empty for the reader's own machine
	heading string // of the section that has the command
	command string
	want    []string
	// Shell code, by kind of hook: "before", "after", "insecure", "retry" or "background".
	hooks map[string]string
}

func (s step) String() string { return s.host + "$ " + s.command }

// code returns the shell code that runs the step's command. A list runs as a job on a terminal of
// 120 columns, as in the reader's shell, because ctl prints columns only there.
func (s step) code() string {
	if !listCommand.MatchString(s.command) {
		return s.command
	}
	job := "stty cols 120 rows 40 -onlcr -echo; set -m; " + s.command + "; exit"
	const env = "env -u SUDO_USER -u SUDO_COMMAND NO_COLOR=1 SHELL=$BASH"
	return env + " script -qec " + quote(job) + " /dev/null < /dev/null"
}

// listCommand matches a command that prints a list, unless its output goes to another command.
var listCommand = regexp.MustCompile(
	`^muster ctl ([a-z-]+ list|service show|role holders|queue dead|explain lock$|ls\b|` +
		`queue peek \S+ --all|history|host-group |config status|member releases)[^|>]*$`)

var (
	prompt     = regexp.MustCompile(`^([a-z][a-z0-9-]*)?\$ (.*)`)
	systemPath = regexp.MustCompile(`([\s='"<>])(/etc/|/var/)`)
)

// Each page runs in its own directory and network namespace. Pages use the default ports, so without
// a namespace they would change the data of a member that the developer is running.
func TestPagesPrintWhatTheySay(t *testing.T) {
	bin := t.TempDir()
	built, err := cluster.Build(t.TempDir())
	if err == nil {
		err = os.Symlink(built, filepath.Join(bin, "muster"))
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(executable(t), filepath.Join(bin, applicationName)); err != nil {
		t.Fatal(err)
	}
	program.HideProfiles()
	program.UndoNohup()
	slot.Parallel(t)

	tested := 0
	for _, page := range append(glob(t, "*/*.md"), glob(t, "../README*.md")...) {
		steps := readSteps(t, page)
		runbook := slices.Contains(runbookPages, page) || page == restoreGuide
		if len(steps) == 0 || runbook || page == "guides/agent.md" { // that agent enrolls
			continue
		}
		tested++
		t.Run(filepath.Base(page), func(t *testing.T) {
			slot.Parallel(t)
			prereq.Namespaces(t)
			prereq.Programs(t, "curl", "dig", "jq", "script")
			if page == "guides/config.md" {
				prereq.Programs(t, "python3", "node")
			}
			if strings.HasPrefix(page, "../README") || page == "guides/sidecar.md" {
				prereq.Programs(t, "python3")
			}
			if page == "start/agent-tutorial.md" {
				prereq.Programs(t, "dnsmasq", "python3")
			}

			dir := t.TempDir()
			setup := attachHooks(t, page, steps)
			if page == "operate/from-etcd.md" {
				prereq.OldEtcdctl(t)
				setup = "etcd=" + quote(prereq.Installed(t, "debian-etcd")) + setup
			}
			if page == productionGuide {
				onSeparateHosts(t, steps)
			}
			checkOutput(t, steps, runScript(t, bin, dir, page, buildScript(dir, setup, steps)))
			logIfFailed(t, dir)
		})
	}
	if tested < 10 {
		t.Errorf("only %d pages have commands: the search is broken", tested)
	}
}

// logIfFailed prints the logs of a script that ran in dir, if the test has failed.
func logIfFailed(t *testing.T, dir string) {
	t.Helper()
	if t.Failed() {
		for _, name := range glob(t, filepath.Join(dir, "*.log")) {
			log, err := os.ReadFile(name)
			t.Logf("%s (%v):\n%s", filepath.Base(name), err, log)
		}
	}
}

func glob(t *testing.T, pattern string) []string {
	t.Helper()
	found, err := filepath.Glob(pattern)
	if err != nil {
		t.Fatal(err)
	}
	return found
}

// readSteps parses the console blocks of a page.
func readSteps(t *testing.T, page string) []step {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	var steps []step
	inside, heading := false, ""
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSuffix(line, "\n")
		last := len(steps) - 1
		switch m := prompt.FindStringSubmatch(line); {
		case line == "```console":
			inside = true
		case line == "```":
			inside = false
		case !inside && strings.HasPrefix(line, "##"):
			heading = strings.TrimLeft(line, "# ")
		case !inside:
		case m != nil:
			steps = append(steps, step{host: m[1], heading: heading, command: m[2], hooks: map[string]string{}})
		case last < 0:
			t.Fatalf("%s: output before any command: %q", page, line)
		case strings.HasSuffix(steps[last].command, `\`):
			steps[last].command += "\n" + line
		default:
			steps[last].want = append(steps[last].want, line)
		}
	}
	return steps
}

// attachHooks reads the page's script in testdata, attaches its hooks to steps, and returns the
// setup code that precedes the first hook.
func attachHooks(t *testing.T, page string, steps []step) string {
	t.Helper()
	name := strings.TrimSuffix(page, ".md")
	if strings.HasPrefix(page, "../README") {
		name = "README" // all translations have the same commands
	}
	text, err := os.ReadFile(filepath.Join("testdata", name+".sh"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	sections := strings.Split("\n"+string(text), "\n#: ")
	at := 0
	for _, section := range sections[1:] {
		head, code, _ := strings.Cut(section, "\n")
		kind, fragment, _ := strings.Cut(head, " ")
		if !slices.Contains([]string{"before", "after", "insecure", "retry", "background"}, kind) {
			t.Fatalf("%s.sh: unknown hook %q", name, head)
		}
		if (kind == "retry" || kind == "background") && strings.TrimSpace(code) != "" {
			t.Fatalf("%s.sh: hook %q takes no code", name, head)
		}
		i := slices.IndexFunc(steps[at:], func(s step) bool {
			return s.hooks[kind] == "" && strings.Contains(s.String(), fragment)
		})
		if i < 0 {
			t.Fatalf("%s.sh: hook %q matches no command from %q on", name, head, steps[at])
		}
		at += i
		steps[at].hooks[kind] = ":\n" + code
	}
	return sections[0]
}

func marker(i int) string { return fmt.Sprintf("=== step %d ===", i) }

func quote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

// buildScript returns a bash script that runs the steps and their hooks in dir.
func buildScript(dir, setup string, steps []step) string {
	var b strings.Builder
	hook := func(code string) {
		if code != "" {
			fmt.Fprintf(&b, "{ :\n%s\n} >> \"$work/hooks.log\" 2>&1\n", code)
		}
	}
	b.WriteString(". \"$docs/testdata/lib.sh\"\n")
	hook(setup)
	for i, s := range steps {
		command := s.code()
		if s.host != "" || strings.HasPrefix(command, "sudo ") {
			command = systemPath.ReplaceAllString(command, "${1}"+filepath.Join(dir, "hosts", s.host)+"${2}")
		}
		pattern := quote(s.outputPattern())
		switch {
		case s.hooks["background"] != "":
			command = fmt.Sprintf("output=$work/step%d.log\n%s > \"$output\" 2>&1 &", i, command)
		case s.hooks["retry"] != "":
			command = fmt.Sprintf("retry_until %s %s", pattern, quote(command))
		}
		hook(s.hooks["before"])
		fmt.Fprintf(&b, "echo %s\n", quote(marker(i)))
		if s.host != "" {
			command = fmt.Sprintf("enter_host %s\n%s\nleave_host", s.host, command)
		}
		b.WriteString(command + "\n")
		hook(s.hooks["after"])
		if s.hooks["background"] != "" && len(s.want) > 0 {
			fmt.Fprintf(&b, "retry_until %s 'cat \"$output\"'\n", pattern)
		}
	}
	fmt.Fprintf(&b, "echo %s\n", quote(marker(len(steps))))
	return b.String()
}

// runScript runs the script and returns its output, with the hosts' paths rewritten to those that
// the page shows.
func runScript(t *testing.T, bin, dir, page, script string) string {
	t.Helper()
	docs, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	script = fmt.Sprintf("PATH=%s:$PATH docs=%s page=%s work=%s secure=false\n%s",
		quote(bin), quote(docs), quote(page), quote(dir), script)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "unshare", "-rn", "bash", "-c", script)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), program.StateEnv+"="+filepath.Join(dir, "default-state"))
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	cmd.WaitDelay = 5 * time.Second
	if err := cmd.Run(); err != nil {
		t.Logf("script: %v", err)
	}
	return regexp.MustCompile(regexp.QuoteMeta(dir)+`/hosts/[^/]+`).ReplaceAllString(out.String(), "")
}

func checkOutput(t *testing.T, steps []step, output string) {
	t.Helper()
	if len(steps) == 0 && !strings.Contains(output, marker(0)) {
		t.Errorf("the script ended early:\n%s", output)
	}
	for i, s := range steps {
		_, rest, ok := strings.Cut(output, marker(i)+"\n")
		if !ok {
			t.Errorf("the script ended before %q:\n%s", s, output)
			return
		}
		output = rest
		got, _, finished := strings.Cut(rest, marker(i+1)+"\n")
		if !finished && i == len(steps)-1 {
			t.Errorf("the script ended during %q", s)
		}
		if !regexp.MustCompile(s.outputPattern()).MatchString(got) {
			t.Errorf("%s\nprinted\n%s\nbut the page says\n%s", s, got, strings.Join(s.want, "\n"))
		}
	}
}

// outputPattern returns a regular expression, valid in Go and in bash, that matches exactly the
// step's output. An ellipsis matches any part of a line, and the line "[…]" matches one or more
// lines.
func (s step) outputPattern() string {
	pattern := "^"
	for _, line := range s.want {
		if line == "[…]" {
			pattern += "([^\n]*\n)+"
			continue
		}
		pattern += strings.ReplaceAll(regexp.QuoteMeta(line), "…", "[^\n]*") + "\n"
	}
	// The width of a column depends on the text for which an ellipsis stands.
	if listCommand.MatchString(s.command) && strings.Contains(strings.Join(s.want, ""), "…") {
		pattern = regexp.MustCompile(`  +`).ReplaceAllString(pattern, "  +")
	}
	return pattern + "$"
}
