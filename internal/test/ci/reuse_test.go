package ci

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
)

// The module's only test runs a script, so Go sees none of its inputs. Each input prints one word,
// and the test passes if every word is "good".
const setUp = `
mkdir -p .ci bin cmd/muster internal/testutil/progress internal/test/a/testdata sdk
cp "$scripts"/{digest,exec,test} .ci
git init -q
echo /bin > .gitignore
printf 'module github.com/musterhq/muster\ngo 1.27\n' > go.mod
echo 'package main; func main() { println("good") }' > cmd/muster/main.go
echo 'package main; import "os"; func main() { os.Stdout.ReadFrom(os.Stdin) }' > internal/testutil/progress/main.go
echo 'echo good' | tee bin/helper sdk/client.sh internal/test/a/testdata/input.sh
cat > internal/test/a/a_test.go <<'END'
package a

import ("os/exec"; "testing")

func TestInputs(t *testing.T) {
	out, _ := exec.Command("sh", "-c", "echo >> ../../../bin/runs; \"$MUSTER_E2E_BINARY\"; "+
		". ../../../bin/helper; . ../../../sdk/client.sh; . testdata/input.sh").CombinedOutput()
	if string(out) != "good\ngood\ngood\ngood\n" {
		t.Errorf("%s", out)
	}
}
END
age
`

// Go does not cache a result whose inputs were written in the last two seconds, so age makes the
// new files older.
const functions = `
age() { find internal -type f -mmin -1 -exec touch -t "2020010100$((10 + $(wc -l < bin/changes)))" {} +; }
replace() { text=$(sed "s/$1/$2/" "$3"); echo "$text" > "$3"; echo >> bin/changes; age; }
`

func TestAResultIsReusedUntilAnInputChanges(t *testing.T) {
	dir, scripts := t.TempDir(), must.Get(filepath.Abs("../../../.ci"))
	shell := func(code string) ([]byte, error) {
		cmd := exec.CommandContext(t.Context(), "bash", "-ec", functions+code)
		cmd.Dir = dir
		cmd.Env = append(cmd.Environ(), "scripts="+scripts, "HELPERS=bin/helper")
		return cmd.CombinedOutput()
	}

	type step struct {
		change       string
		runs, passes bool
	}
	steps := []step{
		{"mkdir bin; : > bin/changes;" + setUp, true, true},
		{"true", false, true},
		{"echo text > guide.md; echo 'package main' > cmd/muster/other_test.go", false, true},
		{"git add .; git -c user.name=test -c user.email=test@example.com commit -qm test", false, true},
		{"chmod +x sdk/client.sh", true, true},
	}
	for _, input := range []string{
		"cmd/muster/main.go", "bin/helper", "sdk/client.sh", "internal/test/a/testdata/input.sh",
	} {
		steps = append(steps, step{"replace good evil " + input, true, false})
		steps = append(steps, step{"true", true, false}) // a failure is never reused
		steps = append(steps, step{"replace evil good " + input, strings.Contains(input, "testdata"), true})
	}

	for _, s := range steps {
		if out, err := shell(s.change + "\n: > bin/runs"); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		out, err := shell(".ci/test processes ./internal/test/...")
		ran := len(must.Get(os.ReadFile(filepath.Join(dir, "bin", "runs")))) > 0
		if ran != s.runs || (err == nil) != s.passes {
			t.Fatalf("%+v: ran %v, with the error %v:\n%s", s, ran, err, out)
		}
	}

	if out, err := shell(".ci/test alone ./internal/test/..."); err == nil {
		t.Errorf("a stage without tests passed:\n%s", out)
	}
	const failingRoot = `echo 'package m; import "testing"; func TestRoot(t *testing.T) { t.Fail() }' > m_test.go`
	if out, err := shell(failingRoot + "; .ci/test all ."); err == nil || !strings.Contains(string(out), "TestRoot") {
		t.Errorf("the root's failing test gave %v:\n%s", err, out)
	}
}
