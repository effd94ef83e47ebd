package clients

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
)

// publishedKey is the setting that examples/publish reads.
const publishedKey = "app/limits"

// publish starts a reader. Its check runs the example's CI job with a bad and a good value.
func (r *exampleRig) publish() exampleCheck {
	t := r.t
	if len(r.readers) == 0 {
		harness.Put(t, r.admin, publishedKey, `{"rate": 1}`)
	}
	env := []string{"MUSTER_ENDPOINTS=" + r.endpoints}
	reader := harness.Start(t, program.NewOutput(), "", env, filepath.Join(r.bin, "publish"))
	t.Cleanup(func() { harness.RequireNoTrace(t, "publish", reader.Log()) })
	r.services, r.readers = append(r.services, reader), append(r.readers, reader)

	jobEnv := []string{
		"PATH=" + filepath.Dir(harness.Muster) + string(filepath.ListSeparator) + os.Getenv("PATH"),
		"MUSTERCTL_ENDPOINTS=" + strings.Join(r.admin.Endpoints(), ","),
	}
	script := harness.Must[string](t)(filepath.Abs("../../../../examples/publish/publish.sh"))
	runJob := func(rate int) harness.Result {
		return harness.RunProgram(t, jobEnv, fmt.Sprintf(`{"rate": %d}`, rate), script,
			publishedKey, "-", "--pause", "100ms")
	}

	return func() {
		r.await("a report from each reader", func() bool {
			status := harness.RunProgram(t, jobEnv, "", harness.Muster, "ctl", "config", "status", publishedKey).Stdout
			return strings.Contains(status, fmt.Sprintf("has %d reader", len(r.readers))) &&
				strings.Count(status, ": stored value") == len(r.readers)
		}, r.readers...)

		if job := runJob(0); job.Code != 1 || !strings.Contains(job.Stderr, "the rate must be positive") {
			t.Errorf("publishing a bad value: exit code %d, want a refusal:\n%s", job.Code, job.Stderr)
		}

		r.names++
		rate := r.names
		if job := runJob(rate); job.Code != 0 {
			t.Errorf("publishing a good value: exit code %d:\n%s", job.Code, job.Stderr)
		}
		for _, p := range r.readers {
			if !strings.Contains(p.Log(), fmt.Sprintln("the rate is", rate)) {
				t.Errorf("a reader does not use the rate %d:\n%s", rate, harness.Tail(p.Log()))
			}
		}
	}
}
