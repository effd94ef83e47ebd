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
	dist release-check record-release`)

func TestReleaseCheckListsEveryLongProof(t *testing.T) {
	listed := map[string]bool{}
	entry := regexp.MustCompile(`(?m)^(?:compute|system|alone|covered) (\S+)`)
	for _, m := range entry.FindAllStringSubmatch(read(t, ".ci/proofs"), -1) {
		listed[m[1]] = true
	}

	target := regexp.MustCompile(`(?m)^([a-z-]+):.*## `)
	for section := range strings.SplitSeq(read(t, "Makefile"), "\n##@ ") {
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

func TestReleaseCheckResumesUntilTheCommitChanges(t *testing.T) {
	prereq.Programs(t, "timeout")
	dir := t.TempDir()
	shell := func(code string) ([]byte, error) {
		cmd := exec.CommandContext(t.Context(), "bash", "-ec", code)
		cmd.Dir = dir
		cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "script=" + read(t, ".ci/release-check")}
		return cmd.CombinedOutput()
	}
	const commit = "git add .; git -c user.name=test -c user.email=test@example.com commit -qm test --allow-empty"
	const setUp = `git init -q; mkdir .ci bin; echo /bin > .gitignore
		echo "$script" > .ci/release-check
		printf 'system first\nalone second N=2\ncovered third by first\n' > .ci/proofs
		printf 'first:; printf 1 >> bin/ran; test -e bin/fixed\nsecond:; printf $N >> bin/ran\n' > Makefile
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
