package muster_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
)

// notProofs lists the targets that prove nothing, outside the sections for development and benchmarks.
var notProofs = strings.Fields(`sim sim-shrink differential-record differential-snapshots console-pictures
	client-types site-preview dist release-check record-release`)

// readMakefiles returns the text of the Makefile and of the files that it includes.
func readMakefiles(t *testing.T) string {
	text := read(t, "Makefile")
	for _, m := range regexp.MustCompile(`(?m)^include (.*)`).FindAllStringSubmatch(text, -1) {
		for name := range strings.FieldsSeq(m[1]) {
			text += read(t, name)
		}
	}
	return text
}

func TestReleaseCheckListsEveryLongProof(t *testing.T) {
	listed := map[string]bool{}
	entry := regexp.MustCompile(`(?m)^(?:compute|system|alone|covered) (\S+)`)
	for _, m := range entry.FindAllStringSubmatch(read(t, ".ci/proofs"), -1) {
		listed[m[1]] = true
	}

	target := regexp.MustCompile(`(?m)^([a-z-]+):.*## `)
	for section := range strings.SplitSeq(readMakefiles(t), "\n##@ ") {
		hasProofs := !strings.HasPrefix(section, "Development") && !strings.HasPrefix(section, "Benchmarks")
		for _, m := range target.FindAllStringSubmatch(section, -1) {
			if hasProofs && !listed[m[1]] && !slices.Contains(notProofs, m[1]) {
				t.Errorf("add a bounded run of `make %s` to .ci/proofs", m[1])
			}
			delete(listed, m[1])
		}
	}
	for name := range listed {
		t.Errorf(".ci/proofs lists %s, which is not a target", name)
	}
}

// Otherwise a proof's result would survive a change to its own test.
func TestReleaseCheckKnowsTheTestsOfEachProof(t *testing.T) {
	makefile := readMakefiles(t)
	entry := regexp.MustCompile(`(?m)^(?:compute|system|alone) (\S+).* : (.*)`)
	tested := regexp.MustCompile(`\$\(GO\) test .*? ?\./([a-z0-9/]+)`)

	checked := 0
	for _, m := range entry.FindAllStringSubmatch(read(t, ".ci/proofs"), -1) {
		recipe := regexp.MustCompile(`\n` + m[1] + `:.*(\n\t.*)+`).FindString(makefile)
		for _, pkg := range tested.FindAllStringSubmatch(recipe, -1) {
			checked++
			covers := func(dir string) bool { return strings.HasPrefix(pkg[1]+"/", dir+"/") }
			if !slices.ContainsFunc(strings.Fields(m[2]), covers) {
				t.Errorf("add %s to the line for %s in .ci/proofs", pkg[1], m[1])
			}
		}
	}
	if checked < 20 {
		t.Errorf("found %d packages only: the search is broken", checked)
	}
}

func TestReleaseCheckResumesUntilTheInputsChange(t *testing.T) {
	prereq.Programs(t, "timeout")
	dir := t.TempDir()
	shell := func(code string) ([]byte, error) {
		cmd := exec.CommandContext(t.Context(), "bash", "-ec", code)
		cmd.Dir = dir
		cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "script=" + read(t, ".ci/release-check")}
		return cmd.CombinedOutput()
	}
	const commit = "git add .; git -c user.name=test -c user.email=test@example.com commit -qm test --allow-empty"
	const setUp = `git init -q; mkdir -p .ci bin core/a b; echo /bin > .gitignore
		echo "$script" > .ci/release-check
		printf 'system first : core/a\nalone second N=2 : b\ncovered third by first\n' > .ci/proofs
		printf 'first:; printf 1 >> bin/ran; . bin/fixed\nsecond:; printf $N >> bin/ran\n' > Makefile
	`

	for _, step := range []struct {
		change, ran string
		passes      bool
	}{
		{setUp + commit, "12", false},
		{"touch bin/fixed", "1", true},
		{"true", "", true},
		{"touch uncommitted", "", false},
		{commit, "12", true},
		{commit, "", true},
		{"touch guide.md core/a/notes.md other_test.go;" + commit, "", true},
		{`echo '"../guide.md"' > b/b_test.go;` + commit, "2", true},
		{"echo text > guide.md;" + commit, "2", true},
		{"touch core/a/a_test.go;" + commit, "1", true},
		{"touch core/a/a.go;" + commit, "12", true},
		{"rm core/a/a.go;" + commit, "", true},
		{"echo 'echo edit >> b/b.go' > bin/fixed; touch b/b.go;" + commit, "12", false},
		{": > bin/fixed; git checkout -q .", "12", true},
	} {
		if out, err := shell(step.change + "; : > bin/ran"); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		out, err := shell("bash .ci/release-check")
		if ran := read(t, filepath.Join(dir, "bin", "ran")); ran != step.ran || (err == nil) != step.passes {
			t.Errorf("%+v: ran %q, with the error %v:\n%s", step, ran, err, out)
		}
	}
}

func TestMakeTestFailsIfItHasNothingToRun(t *testing.T) {
	// This go command builds nothing, and passes any test.
	dir := t.TempDir()
	const script = `case $1 in build) mkdir -p "${4%/*}"; : >"$4" ;; env | list) exec go "$@" ;; esac`
	if err := os.WriteFile(filepath.Join(dir, "go"), []byte(script), 0o600); err != nil {
		t.Fatal(err)
	}

	for packages, passes := range map[string]bool{"./sdk": true, "./sdk ./misspelt": false, "./docs": false} {
		cmd := exec.CommandContext(t.Context(), "make", "test-short", "GO=sh "+dir+"/go", "BIN="+dir, "PKGS="+packages)
		cmd.Env = append(cmd.Environ(), "MAKEFLAGS=")
		if out, err := cmd.CombinedOutput(); (err == nil) != passes {
			t.Errorf("PKGS=%s ended with %v:\n%s", packages, err, out)
		}
	}
}

func TestCIRefusesAnUnknownStage(t *testing.T) {
	out, err := exec.CommandContext(t.Context(), "bash", ".ci/run", "tests").CombinedOutput()
	if err == nil || !strings.Contains(string(out), "lint | test | race | console") {
		t.Errorf("got %v: %s", err, out)
	}
}

// The race detector leaves out the packages that .ci/test calls sequential.
func TestSequentialPackagesHaveNoConcurrency(t *testing.T) {
	listed := regexp.MustCompile(`\nsequential=\((.+)\)\n`).FindStringSubmatch(read(t, ".ci/test"))
	if listed == nil {
		t.Fatal(".ci/test has no list of sequential packages")
	}
	concurrent := regexp.MustCompile(`(?m)^\t+go \w.*|"sync(/atomic)?"|\bchan\b`)
	for dir := range strings.FieldsSeq(listed[1]) {
		names, _ := filepath.Glob(dir + "/*.go")
		if len(names) == 0 {
			t.Errorf("%s has no Go files", dir)
		}
		for _, name := range names {
			if found := concurrent.FindString(read(t, name)); found != "" && !strings.HasSuffix(name, "_test.go") {
				t.Errorf("%s has %s: remove %s from the sequential packages in .ci/test", name, found, dir)
			}
		}
	}
}
