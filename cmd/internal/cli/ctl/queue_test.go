package ctl

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

// An ID that is derived from a date suggests that it is remembered for that period.
func TestTheExampleOfADeduplicationIDStatesHowLongItLasts(t *testing.T) {
	example := queuePutCommand(&globals{}).Example
	if strings.Contains(example, "date") || !strings.Contains(example, "five minutes") {
		t.Errorf("the example is:\n%s", example)
	}
}

func TestQueueAndTopicFromTheShell(t *testing.T) {
	endpoint := mustertest.Start(t, 1).Endpoints()[0]
	empty := strings.NewReader("")
	run := func(in string, args ...string) (string, int) {
		t.Helper()
		r := start(t, endpoint, strings.NewReader(in), args...)
		code := r.wait()
		return r.out.String() + r.err.String(), code
	}

	t.Run("a command does not inherit the variables of another item", func(t *testing.T) {
		t.Setenv("MUSTER_ITEM", "outer")
		t.Setenv("MUSTER_LOCK_TOKEN", "0.7") // unlike MUSTER_ITEM, this variable must be inherited
		run("a\x00b", "queue", "put", "nested")
		out, code := run("", "queue", "take", "nested", "--", "sh", "-c", `echo "[$MUSTER_ITEM] $MUSTER_LOCK_TOKEN"`)
		if code != 0 || out != "[] 0.7\n" {
			t.Errorf("exit code %d, output %q", code, out)
		}
	})

	// The subtest above sets variables, which affects the whole process.
	slot.Parallel(t)

	t.Run("a failed command requeues the item and sets the exit code", func(t *testing.T) {
		run("", "queue", "put", "q", "hello", "world")
		out, code := run("", "queue", "take", "q", "--max-attempts", "2", "--", "sh", "-c", `echo "$MUSTER_ITEM $MUSTER_ITEM_ATTEMPT $(cat)"; exit 7`)
		if code != 7 || !strings.HasPrefix(out, "hello 1 hello\n") {
			t.Errorf("exit code %d, output %q", code, out)
		}
		if out, code := run("", "queue", "peek", "q"); code != 0 || !strings.Contains(out, `1, exit status 7, "hello"`) || !strings.Contains(out, `0, , "world"`) {
			t.Errorf("peek: %d, %q", code, out)
		}
		if _, code := run("", "queue", "take", "q", "--max-attempts", "2", "--", "false"); code != 1 {
			t.Errorf("exit code %d", code)
		}
		if out, _ := run("", "queue", "take", "q"); out != "world\n" {
			t.Errorf("then came %q", out)
		}
		if out, _ := run("", "queue", "stats", "q"); !strings.HasPrefix(out, "ready: 0\nworking: 0\ndelayed: 0\ndead: 1\nconsumers: 0\n") {
			t.Errorf("statistics %q", out)
		}
		if out, code := run("", "queue", "take", "q", "--no-wait"); code != exitError || !strings.Contains(out, "no item to take") {
			t.Errorf("without waiting: %d, %q", code, out)
		}
		if out, _ := run("", "queue", "dead", "q", "-w", "json"); !strings.Contains(out, `"attempts":2`) {
			t.Errorf("dead letters: %s", out)
		}
		if out, _ := run("", "queue", "replay", "q"); out != "1\n" {
			t.Errorf("replay: %q", out)
		}
		if out, _ := run("", "queue", "stats", "q", "-w", "fields"); !strings.Contains(out, `"WaitingSeconds" : `) {
			t.Errorf("statistics of a ready item: %q", out)
		}
		if out, _ := run("", "queue", "take", "q"); out != "hello\n" {
			t.Errorf("replayed item: %q", out)
		}
	})

	t.Run("only the second death of a worker delays its item", func(t *testing.T) {
		const id, lost = "7f-0000000000001-000000000000", `"its consumer's session ended"`
		for name, state := range map[string]string{"once": `1 1 0 "" a`, "twice": "1 2 0 " + lost + " a"} {
			run("", "put", name+"/items/"+id, "")
			run("", "put", name+"/held/work/1-2-max10/"+id, state)
			out, _ := run("", "queue", "take", name, "--no-wait")
			delayed, _ := run("", "get", name+"/held/time/", "--prefix", "--keys-only")
			if prompt := name == "once"; (out == "a\n") != prompt || strings.Contains(delayed, id) == prompt {
				t.Errorf("%s: got %q, and the delayed items are %q", name, out, delayed)
			}
		}
	})

	t.Run("a worker continues after failures until interrupted", func(t *testing.T) {
		done := filepath.Join(t.TempDir(), "done")
		w := start(t, endpoint, empty, "queue", "take", "jobs", "--forever", "--", "sh", "-c",
			`[ "$MUSTER_ITEM_ATTEMPT" = 2 ] || exit 1; cat >> `+done+`; echo "did $MUSTER_ITEM"`)
		run("a", "queue", "put", "jobs")
		run("b", "queue", "put", "jobs")
		w.awaitOutput("did a")
		w.awaitOutput("did b")
		w.interrupt()
		if code := w.wait(); code != 0 {
			t.Errorf("exit code %d, %s", code, w.err)
		}
		if b, err := os.ReadFile(done); err != nil || len(b) != 2 {
			t.Errorf("done: %q, %v", b, err)
		}
	})

	t.Run("a subscriber resumes from its cursor", func(t *testing.T) {
		run("", "topic", "publish", "news", "a", "b", "c")
		if out, code := run("", "topic", "subscribe", "news", "--cursor", "me", "--count", "2"); out != "a\nb\n" || code != 0 {
			t.Errorf("got %q, %d", out, code)
		}
		follower := start(t, endpoint, empty, "topic", "subscribe", "news", "--cursor", "me")
		follower.awaitOutput("c\n")
		if out, _ := run("d", "topic", "publish", "news", "--max-count", "1"); out != "4\n" {
			t.Errorf("published number %q", out)
		}
		follower.awaitOutput("d\n")
		follower.interrupt()
		if code := follower.wait(); code != 0 {
			t.Errorf("exit code %d", code)
		}
		if out, _ := run("", "topic", "subscribe", "news", "--from", "oldest", "--count", "1"); out != "d\n" {
			t.Errorf("the oldest is %q", out)
		}
	})

	t.Run("conflicting flags are rejected", func(t *testing.T) {
		for _, args := range []string{"queue take q --forever --no-wait", "topic subscribe t --cursor a --from oldest", "topic subscribe t --from yesterday", "queue put"} {
			if out, code := run("", strings.Fields(args)...); code != exitArgs {
				t.Errorf("%s: exit code %d, %s", args, code, out)
			}
		}
	})
}
