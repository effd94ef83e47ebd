package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/musterhq/muster/internal/testutil/program"
)

// publishedKey is the setting that examples/publish reads.
const publishedKey = "app/limits"

// publish starts a reader. Its check runs the example's CI job with a bad and a good value.
func (r *exampleRig) publish() exampleCheck {
	t := r.t
	if len(r.readers) == 0 {
		put(t, r.admin, publishedKey, `{"rate": 1}`)
	}
	env := []string{"MUSTER_ENDPOINTS=" + r.endpoints}
	reader := start(t, program.NewOutput(), "", env, filepath.Join(r.bin, "publish"))
	t.Cleanup(func() { requireNoTrace(t, "publish", reader.Log()) })
	r.services, r.readers = append(r.services, reader), append(r.readers, reader)

	jobEnv := []string{
		"PATH=" + filepath.Dir(muster) + string(filepath.ListSeparator) + os.Getenv("PATH"),
		"MUSTERCTL_ENDPOINTS=" + strings.Join(r.admin.Endpoints(), ","),
	}
	script := must[string](t)(filepath.Abs("../../../examples/publish/publish.sh"))
	runJob := func(rate int) result {
		return runProgram(t, jobEnv, fmt.Sprintf(`{"rate": %d}`, rate), script, publishedKey, "-", "--pause", "100ms")
	}

	return func() {
		r.await("a report from each reader", func() bool {
			status := runProgram(t, jobEnv, "", muster, "ctl", "config", "status", publishedKey).stdout
			return strings.Contains(status, fmt.Sprintf("has %d reader", len(r.readers))) &&
				strings.Count(status, ": stored value") == len(r.readers)
		}, r.readers...)

		if job := runJob(0); job.code != 1 || !strings.Contains(job.stderr, "the rate must be positive") {
			t.Errorf("publishing a bad value: exit code %d, want a refusal:\n%s", job.code, job.stderr)
		}

		r.names++
		rate := r.names
		if job := runJob(rate); job.code != 0 {
			t.Errorf("publishing a good value: exit code %d:\n%s", job.code, job.stderr)
		}
		for _, p := range r.readers {
			if !strings.Contains(p.Log(), fmt.Sprintln("the rate is", rate)) {
				t.Errorf("a reader does not use the rate %d:\n%s", rate, tail(p.Log()))
			}
		}
	}
}
