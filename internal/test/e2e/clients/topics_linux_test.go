package clients

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A topicScript is a program in testdata/apps that uses the topic news.
type topicScript struct {
	*scriptHost
	program, file string
}

func forEachTopicScript(t *testing.T, test func(topicScript)) {
	for program, file := range map[string]string{"python3": "topic.py", "node": "topic.mjs"} {
		t.Run(program, func(t *testing.T) {
			slot.Parallel(t)
			prereq.Programs(t, program)
			test(topicScript{newScriptHost(t), program, "testdata/apps/" + file})
		})
	}
}

func (h topicScript) run(server string, args ...string) *cluster.Daemon {
	return h.start(server, append([]string{h.program, h.file}, args...)...)
}

func (h topicScript) ctl(args ...string) string {
	h.Helper()
	return harness.MustCtl(h.T, strings.TrimPrefix(h.memberURL, "http://"), args...)
}

func (h topicScript) publish(values ...string) {
	h.Helper()
	h.ctl(append([]string{"topic", "publish", "news"}, values...)...)
}

// expect waits for the program to end, and compares its results, which are separated by commas.
func (h topicScript) expect(d *cluster.Daemon, success bool, want string) {
	h.Helper()
	state := d.Wait(h.T, time.Minute)
	results := regexp.MustCompile(`(?m)^(got|gap|published|unknown) .*`).FindAllString(d.Log(), -1)
	if got := strings.Join(results, ", "); got != want || state.Success() != success {
		h.Fatalf("the program ended with %v and %q, want %q", state, got, want)
	}
}

func TestScriptsShareACursorWithCtl(t *testing.T) {
	slot.Parallel(t)
	forEachTopicScript(t, func(h topicScript) {
		const cursor = "team a/b"
		h.env = append(h.env, "MUSTER_KEYS="+h.memberURL)
		readOne := func(want string) {
			if got := h.ctl("topic", "subscribe", "news", "--cursor", cursor, "--count=1"); got != want+"\n" {
				h.Fatalf("ctl got %q, want %q", got, want)
			}
		}

		h.Log("a stop lets the handler finish, saves its message, and takes no other")
		h.publish("a", "\xff", "", strings.Repeat("错\n", 25_000), "stop", "b", "c", "fail")
		readOne("a")
		h.expect(h.run(h.agentURL, "subscribe", cursor), true,
			"got 2 ff 1, got 3  0, got 4 e994990ae994990a 100000, got 5 73746f70 4")
		readOne("b")

		h.Log("a failure leaves the cursor before its message")
		h.expect(h.run(h.agentURL, "subscribe", cursor), false, "got 7 63 1")
		readOne("fail")

		h.Log("a gap is reported")
		h.expect(h.run(h.agentURL, "publish", "d", "e", "stop"), true, "published 9, published 10, published 11")
		// Until a compaction, a watch still delivers the trimmed message.
		written := regexp.MustCompile(`"revision":(\d+)`).FindStringSubmatch(h.ctl("put", "other", "1", "-w", "json"))
		h.ctl("compaction", written[1])
		h.expect(h.run(h.agentURL, "subscribe", cursor), true, "gap 1, got 10 65 1, got 11 73746f70 4")

		h.Log("a cursor that is ahead of the store is an error")
		h.ctl("put", "news/cursors/ahead", "1 999999")
		h.expect(h.run(h.agentURL, "subscribe", "ahead"), false, "")
	})
}

func TestScriptsResumeBeforeTheirFirstMessage(t *testing.T) {
	slot.Parallel(t)
	forEachTopicScript(t, func(h topicScript) {
		// The proxy cuts the first stream within its first message.
		var cut atomic.Bool
		proxy := h.newProxy()
		proxy.ModifyResponse = func(r *http.Response) error {
			if !cut.Swap(true) {
				first := make([]byte, 4096)
				n, _ := r.Body.Read(first)
				r.Body.Close()
				r.Body = io.NopCloser(strings.NewReader(string(first[:n]) + "event: message\nid: 99-9\ndata: {"))
			}
			return nil
		}
		server := httptest.NewServer(proxy)
		h.Cleanup(server.Close)

		h.publish("earlier")
		d := h.run(server.URL, "subscribe", "")
		cluster.Eventually(h.T, time.Minute, 10*time.Millisecond, "the program subscribes", cut.Load)
		h.publish("a", "b")
		d.Await(h.T, time.Minute, "got 3")
		d.Signal(h.T, syscall.SIGTERM)
		h.expect(d, true, "got 2 61 1, got 3 62 1")
	})
}

func TestScriptsRepeatOnlyAPublishThatHadNoEffect(t *testing.T) {
	slot.Parallel(t)
	forEachTopicScript(t, func(h topicScript) {
		// The first request for each value gets the response that the value names.
		var seen sync.Map
		proxy := h.newProxy()
		flaky := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			value, _ := io.ReadAll(q.Body) // a failure shows in the results
			q.Body = io.NopCloser(bytes.NewReader(value))
			_, again := seen.LoadOrStore(string(value), true)
			switch value := string(value); {
			case again:
				proxy.ServeHTTP(w, q)
			case value == "refused":
				http.Error(w, `{"error":"this server is stopping"}`, http.StatusServiceUnavailable)
			case value == "late":
				http.Error(w, `{"error":"timed out"}`, http.StatusGatewayTimeout)
			case value == "proxy":
				http.Error(w, "upstream reset", http.StatusServiceUnavailable)
			default:
				proxy.ServeHTTP(httptest.NewRecorder(), q)
				panic(http.ErrAbortHandler)
			}
		}))
		h.Cleanup(flaky.Close)
		h.expect(h.run(flaky.URL, "publish", "lost", "late", "proxy", "refused"), true,
			"unknown lost 0, unknown late 0, unknown proxy 0, published 2")

		h.agent.Kill()
		d := h.run(h.agentURL, "publish", "unsent")
		d.Await(h.T, time.Minute, "trying again")
		h.agent.Restart(h.T)
		h.expect(d, true, "published 3")
	})
}

func TestScriptsReportAFailureAndFollowAMove(t *testing.T) {
	slot.Parallel(t)
	forEachTopicScript(t, func(h topicScript) {
		h.env = append(h.env, "MUSTER_KEYS="+h.memberURL)
		h.publish("fail", "seek", "unwanted", "unwanted", "a")
		for range 2 {
			h.expect(h.run(h.agentURL, "subscribe", "c"), false, "")
		}
		const recorded = `"Attempts" : 2`
		list := h.ctl("topic", "list", "-w", "fields")
		if !strings.Contains(list, recorded) || !strings.Contains(list, "the handler failed") {
			h.Fatalf("the failure is not listed:\n%s", list)
		}
		h.ctl("topic", "skip", "news", "c")

		h.Log("a move overtakes the events that were already sent")
		d := h.run(h.agentURL, "subscribe", "c")
		d.Await(h.T, time.Minute, "got 5")
		h.publish("stop")
		h.expect(d, true, "got 2 7365656b 4, got 5 61 1, got 6 73746f70 4")
	})
}
