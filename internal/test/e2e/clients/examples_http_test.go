package clients

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

// httpRecipes starts the Python and shell workers. It adds delayed items to the queue, so that the
// workers stay busy during the event under test, such as an outage. All runs share one queue and
// one file that holds the running total.
func (r *exampleRig) httpRecipes() exampleCheck {
	t := r.t
	if r.totalDir == "" {
		r.totalDir = t.TempDir()
		if err := os.WriteFile(filepath.Join(r.totalDir, "total"), []byte("0\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if !r.down {
		client := harness.Must[*sdk.Client](t)(sdk.Open(t.Context(),
			sdk.Config{Endpoints: strings.Split(r.endpoints, ",")}))
		defer client.Close()
		for i := range 30 {
			item := queue.Message{Value: fmt.Append(nil, i+1), Delay: time.Duration(i) * 200 * time.Millisecond}
			harness.Must[[]string](t)(queue.New(client, "numbers").Put(t.Context(), item))
			r.total += i + 1
		}
	}
	scripts := harness.Must[string](t)(filepath.Abs("../../../../examples/http-recipes"))
	workers := []*harness.Process{
		harness.Start(t, program.NewOutput(), r.totalDir, nil, "python3",
			filepath.Join(scripts, "worker.py"), "http://"+r.http),
		harness.Start(t, program.NewOutput(), r.totalDir, nil, "sh",
			filepath.Join(scripts, "worker.sh"), "http://"+r.http),
	}
	return func() {
		for _, p := range workers {
			// Allow twice the usual recovery time. If the reply to a lock request was lost, the
			// lock can stay held even after the claimed item's lease has expired.
			if state := p.Wait(t, 2*recoveryTime); !state.Success() {
				t.Errorf("%v ended with %v:\n%s", p.Cmd.Args, state, harness.Tail(p.Log()))
			}
		}
		if got, _ := os.ReadFile(filepath.Join(r.totalDir, "total")); string(got) != fmt.Sprintln(r.total) {
			t.Errorf("the total is %q, want %d", got, r.total)
		}
	}
}
