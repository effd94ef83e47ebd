package ctl

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestAQueueIsSteeredFromTheShell(t *testing.T) {
	slot.Parallel(t)
	endpoint := mustertest.Start(t, 1).Endpoints()[0]
	// want runs a command, and checks its exit code and that a regular expression matches its output.
	want := func(t *testing.T, code int, pattern, args string, more ...string) string {
		t.Helper()
		r := start(t, endpoint, strings.NewReader(""), append(strings.Fields(args), more...)...)
		got := r.wait()
		if out := r.out.String() + r.err.String(); got != code || !regexp.MustCompile(pattern).MatchString(out) {
			t.Errorf("%s: got %d and %q, want %d and %q", args, got, out, code, pattern)
		}
		return strings.TrimSpace(r.out.String())
	}

	t.Run("items in every state are listed, canceled and expedited", func(t *testing.T) {
		dead := want(t, 0, "", "queue put q a")
		want(t, 1, "", "queue take q --max-attempts 1 -- false")
		retried := want(t, 0, "", "queue put q b")
		want(t, 42, "", "queue take q --retry-after 1h -- sh -c", "exit 42")
		claimed := want(t, 0, "", "queue put q c")
		worker := start(t, endpoint, strings.NewReader(""),
			"queue", "take", "q", "--grace-period", "0", "--", "sh", "-c", "echo begun; exec sleep 600")
		worker.awaitOutput("begun")
		ready := want(t, 0, "", "queue put q d")

		want(t, 0, fmt.Sprintf(`^%s, dead, 1, , exit status 1, "a"\n%s, delayed, 1, 2\S+Z, exit status 42, "b"\n`+
			`%s, claimed, 1, , , "c"\n%s, ready, 0, , , "d"\n$`, dead, retried, claimed, ready), "queue peek q --all")
		want(t, 0, `^\S+, 0, , "d"\n$`, "queue peek q")
		var listed entriesResult
		must.Do(t, json.Unmarshal([]byte(want(t, 0, "", "queue peek q --all --limit 2 -w json")), &listed))
		if len(listed.Items) != 2 || time.Until(listed.Items[1].Due).Round(time.Hour) != time.Hour {
			t.Errorf("the first two items are %+v", listed.Items)
		}

		want(t, exitError, `(?s)^1\n.*dead letter.*queue replay q `+dead, "queue expedite q", retried, dead)
		want(t, 0, `^1\n$`, "queue expedite q", retried)
		want(t, exitError, `(?s)^2\n.*claimed by a worker`, "queue cancel q", dead, claimed, ready, ready)
		want(t, exitError, `(?s)^0\n.*not in the queue`, "queue cancel q", ready)
		want(t, 0, `^b\n$`, "queue take q --no-wait")
		worker.interrupt()
		worker.wait()
		want(t, 0, `^1\n$`, "queue cancel q", claimed)
		want(t, 0, `^$`, "queue peek q --all")
	})

	t.Run("the list of all items has no default limit", func(t *testing.T) {
		want(t, 0, "", "queue put many "+strings.Repeat("x ", 25))
		want(t, 0, `^(.*\n){25}$`, "queue peek many --all")
		want(t, 0, `^(.*\n){20}$`, "queue peek many")
	})

	t.Run("only the named exit codes fail an item permanently", func(t *testing.T) {
		const take = "queue take codes --permanent-exit-code 1,65,127 --retry-after 0 --"
		want(t, 0, "", "queue put codes a b")
		want(t, 1, "could not be started", take, "/no/such/program")
		want(t, 66, "", take, "sh", "-c", "exit 66")
		want(t, 0, `^$`, "queue dead codes")
		want(t, 65, "now a dead letter", take, "sh", "-c", "exit 65")
		want(t, 127, "now a dead letter", take, "sh", "-c", "exit 127")
		want(t, 0, `^\S+, 2, exit status 65, "a"\n\S+, 1, exit status 127, "b"\n$`, "queue dead codes")
	})

	t.Run("a worker waits through a pause", func(t *testing.T) {
		want(t, 0, `(?s)^Queue p paused\n.*no items or workers`, "queue pause p --by ann --reason", "new\nschema")
		want(t, 0, "", "queue put p a")
		want(t, exitError, "queue is paused", "queue take p --no-wait")
		worker := start(t, endpoint, strings.NewReader(""), "queue", "take", "p", "--forever")
		cluster.Eventually(t, testTimeout, 10*time.Millisecond, "the worker joins", func() bool {
			return strings.Contains(want(t, 0, "", "queue stats p"), "consumers: 1")
		})
		want(t, 0, `(?s)^ready: 1\n.*\npaused: since 2\S+ by ann: new\\nschema\n$`, "queue stats p")

		want(t, 0, `^Queue p resumed\n$`, "queue resume p")
		worker.awaitOutput("a\n")
		want(t, 0, `^Queue p was not paused\n$`, "queue resume p")
		worker.interrupt()
		if code := worker.wait(); code != 0 || worker.err.String() != "" {
			t.Errorf("the worker exits with %d and %q", code, worker.err)
		}
	})

	t.Run("a purge keeps the pause, and del says that it does not", func(t *testing.T) {
		want(t, 0, "", "queue pause app/purged")
		want(t, 0, "", "queue put app/purged a b")
		want(t, 0, "", "queue put app/purged c --delay 1h")
		want(t, 0, `^3\n$`, "queue cancel app/purged --all")
		want(t, 0, "", "queue put app/purged d")
		want(t, exitError, "queue is paused", "queue take app/purged --no-wait")

		for _, del := range []string{"app/purged/ --prefix", "app --prefix", "app/purged/marks/paused"} {
			want(t, 0, "", "queue pause app/purged")
			r := &syncRig{T: t, endpoint: endpoint, asMuster: true}
			r.ok("del "+del, "ended the pause of queue app/purged,")
		}
	})

	t.Run("a lock that a pause blocks names the remedy", func(t *testing.T) {
		want(t, 0, "", "queue pause mistaken")
		want(t, exitError, "queue resume", "lock mistaken --no-wait -- true")
	})

	t.Run("bad arguments are rejected", func(t *testing.T) {
		for _, args := range []string{
			"queue cancel q", "queue cancel q id --all", "queue expedite q", "queue pause", "queue resume a b",
			"queue pause q --reason " + strings.Repeat("x", 2000), "queue take q --permanent-exit-code 65",
			"queue take q --permanent-exit-code 0 -- true", "queue take q --permanent-exit-code 256 -- true",
		} {
			want(t, exitArgs, "", args)
		}
	})
}
