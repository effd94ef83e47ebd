package ci

import (
	"os/exec"
	"regexp"
	"testing"
)

func TestEveryStageRunsAndIsReported(t *testing.T) {
	const script = `source ../../../.ci/stages; cd "$1"; node() { :; }
		a() { echo $input; }; input=1
		required first true
		stage broken reuse a false
		stage broken reuse a false
		stage good reuse a true
		stage good reuse a true
		input=2
		stage good reuse a true
		stage unknown reuse false true
		finish`
	const want = `stage +result +time +CPU\nfirst +passed .*\nbroken +FAILED .*\nbroken +FAILED .*\n` +
		`good +passed .*\ngood +reused .*\ngood +passed .*\nunknown +FAILED .*\ntotal +FAILED +\d+ s +\d+ s\n$`
	out, err := exec.CommandContext(t.Context(), "bash", "-uc", script, "bash", t.TempDir()).CombinedOutput()
	if err == nil || !regexp.MustCompile(want).Match(out) {
		t.Errorf("got the error %v and\n%s", err, out)
	}
}

func TestAFailedRequiredStageEndsTheRun(t *testing.T) {
	const script = `source ../../../.ci/stages; required lint false; stage test true; finish`
	out, err := exec.CommandContext(t.Context(), "bash", "-uc", script).CombinedOutput()
	if err == nil || !regexp.MustCompile(`CPU\nlint +FAILED .*\ntotal +FAILED .*\n$`).Match(out) {
		t.Errorf("got the error %v and\n%s", err, out)
	}
}
