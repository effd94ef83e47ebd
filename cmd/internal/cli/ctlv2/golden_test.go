package ctlv2

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const goldenFile = "testdata/golden.txt"

// recordedAt is the placeholder for the server's URL in the golden file.
const recordedAt = "http://127.0.0.1:2379"

// differences holds the commands whose output deliberately differs from etcdctl's.
var differences = map[string]string{
	// The original etcdctl continues with an empty password, which the server rejects.
	"user passwd nobody": "New password: Error reading password: EOF\nexit 1\n",
	// The original etcdctl also prints its whole help text to stdout.
	"get --bogus /a": "Incorrect Usage: unknown flag: --bogus; see 'etcdctl get --help'\nexit 1\n",
	// The original etcdctl writes the value first and reports the error afterwards.
	"-o bogus set /a 1": "Error:  Unsupported output format: bogus; choose simple, extended, json\nexit 1\n",
	// The original etcdctl also prints a link to its documentation.
	"member remove golden": "Found a member named golden; if this is correct, please use its ID, eg:\n\tetcdctl member remove 9e737febb6b99eee\n" +
		"Couldn't find a member in the cluster with an ID of golden.\nexit 1\n",
}

// TestRequestsAndOutputMatchEtcdctl compares requests, output and exit codes with those of Debian's
// etcdctl 3.4.23, recorded against etcd 3.4.23. A block of the file has this form:
//
//	$ the command's arguments
//	| a change made by another client while the command waits (used only for recording)
//	> a request
//	< its status, X-Etcd-Index and body
//	stdout and stderr, and the exit code unless it is 0
//
// The initial member list request, which nearly all commands send, is omitted. To record again,
// with a fresh etcd:
//
//	MUSTER_CTLV2_RECORD="/usr/bin/etcdctl http://127.0.0.1:2379" \
//		go test ./cmd/internal/cli/ctlv2 -run TestRequestsAndOutputMatchEtcdctl
func TestRequestsAndOutputMatchEtcdctl(t *testing.T) {
	golden, err := os.ReadFile(goldenFile)
	if err != nil {
		t.Fatal(err)
	}
	binary, server, recording := strings.Cut(os.Getenv("MUSTER_CTLV2_RECORD"), " ")
	var recorded strings.Builder
	for text := range strings.SplitSeq(strings.TrimSuffix(strings.TrimPrefix(string(golden), "$ "), "\n"), "\n$ ") {
		b := parseBlock(text + "\n")
		if recording {
			b.exchanges = nil
			b.output = b.play(t, server, func(ctx context.Context, args []string, out io.Writer) int { return external(ctx, binary, args, out) })
			fmt.Fprint(&recorded, b)
			continue
		}
		want := b.output
		if ours, ok := differences[b.command]; ok {
			want = ours
		}
		if got := b.play(t, "", inProcess); got != want {
			t.Errorf("%s\nprints\n%s\nwant\n%s", b.command, got, want)
		}
	}
	if recording {
		if err := os.WriteFile(goldenFile, []byte(recorded.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

type exchange struct{ request, answer string }

type block struct {
	command   string
	changes   []string
	exchanges []exchange
	output    string
}

func parseBlock(text string) *block {
	b := &block{}
	b.command, text, _ = strings.Cut(text, "\n")
	for line := range strings.Lines(text) {
		rest := strings.TrimSuffix(line[min(2, len(line)):], "\n")
		switch {
		case strings.HasPrefix(line, "| "):
			b.changes = append(b.changes, rest)
		case strings.HasPrefix(line, "> "):
			b.exchanges = append(b.exchanges, exchange{request: rest})
		case strings.HasPrefix(line, "< "):
			b.exchanges[len(b.exchanges)-1].answer = rest
		default:
			b.output += line
		}
	}
	return b
}

func (b *block) String() string {
	var s strings.Builder
	fmt.Fprintf(&s, "$ %s\n", b.command)
	for _, c := range b.changes {
		fmt.Fprintf(&s, "| %s\n", c)
	}
	for _, e := range b.exchanges {
		fmt.Fprintf(&s, "> %s\n< %s\n", e.request, e.answer)
	}
	return s.String() + b.output
}

// play runs the command against the recorded responses. If a server is given, play runs the command
// against that server and records the responses. If the command waits for more responses than were
// recorded, play interrupts it.
func (b *block) play(t *testing.T, server string, run func(context.Context, []string, io.Writer) int) string {
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	var mu sync.Mutex
	asked, synced := 0, strings.HasPrefix(b.command, "cluster-health")
	var here *httptest.Server
	here = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		body, _ := io.ReadAll(r.Body)
		request := strings.TrimSpace(fmt.Sprintf("%s %s %s", r.Method, r.URL.RequestURI(), body))
		waits := r.URL.Query().Get("wait") != ""
		switch {
		case !synced && request == "GET /v2/members":
			synced = true
			fmt.Fprintf(w, `{"members":[{"id":"1","clientURLs":[%q]}]}`, here.URL)
			return
		case waits && server != "" && len(b.changes) <= asked, server == "" && waits && len(b.exchanges) <= asked:
			interrupt()
			<-r.Context().Done()
			return
		case server != "":
			b.record(t, server, r, string(body), request, waits)
		case len(b.exchanges) <= asked || b.exchanges[asked].request != request:
			t.Errorf("%s\nasks %s\nafter %d of %q", b.command, request, asked, b.exchanges)
			http.Error(w, "not recorded", http.StatusTeapot)
			return
		}
		fields := strings.SplitN(b.exchanges[asked].answer, " ", 3)
		asked++
		w.Header().Set("X-Etcd-Index", fields[1])
		var status int
		fmt.Sscan(fields[0], &status)
		w.WriteHeader(status)
		io.WriteString(w, strings.ReplaceAll(fields[2], recordedAt, here.URL))
	}))
	defer here.Close()
	out := &lockedBuffer{}
	code := run(ctx, append([]string{"--endpoints", here.URL}, strings.Fields(b.command)...), out)
	text := strings.ReplaceAll(out.String(), here.URL, recordedAt)
	if text != "" && !strings.HasSuffix(text, "\n") {
		text += "\n"
	}
	if code != 0 {
		text += fmt.Sprintf("exit %d\n", code)
	}
	return text
}

// record forwards the command's request to the server. If the request is a watch, record then makes
// the change that the watch is waiting for, which is the block's next "|" line.
func (b *block) record(t *testing.T, server string, r *http.Request, body, request string, waits bool) {
	send := func(method, uri, contentType, body string, user *http.Request) (string, error) {
		req, err := http.NewRequest(method, server+uri, strings.NewReader(body))
		if err != nil {
			return "", err
		}
		if name, password, ok := user.BasicAuth(); ok {
			req.SetBasicAuth(name, password)
		}
		req.Header.Set("Content-Type", contentType)
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return "", err
		}
		answer, err := io.ReadAll(resp.Body)
		index := resp.Header.Get("X-Etcd-Index")
		if index == "" {
			index = "-"
		}
		text := strings.ReplaceAll(strings.TrimSpace(string(answer)), server, recordedAt)
		return fmt.Sprintf("%d %s %s", resp.StatusCode, index, text), errors.Join(err, resp.Body.Close())
	}
	var changing sync.WaitGroup
	if waits {
		change := strings.Fields(b.changes[len(b.exchanges)])
		changing.Go(func() {
			// Give the v2 watch time to start, because etcd does not signal when it is established.
			// This delay occurs only when the golden files are recorded.
			<-time.After(300 * time.Millisecond)
			if _, err := send(change[0], change[1], "application/x-www-form-urlencoded", strings.Join(change[2:], ""), r); err != nil {
				t.Error(err)
			}
		})
	}
	answer, err := send(r.Method, r.URL.RequestURI(), r.Header.Get("Content-Type"), body, r)
	if err != nil {
		t.Fatal(err)
	}
	changing.Wait()
	b.exchanges = append(b.exchanges, exchange{request, answer})
}

func inProcess(ctx context.Context, args []string, out io.Writer) int {
	return execute(ctx, args, strings.NewReader(""), out)
}

// execute runs the command as main does and returns its exit code.
func execute(ctx context.Context, args []string, in io.Reader, out io.Writer) int {
	cmd := Command("etcdctl", "etcdctl")
	cmd.SetArgs(SingleDash(args))
	cmd.SetIn(in)
	cmd.SetOut(out)
	cmd.SetErr(out)
	err := cmd.ExecuteContext(ctx)
	var coded interface{ ExitCode() int }
	switch {
	case err == nil:
		return 0
	case errors.As(err, &coded):
		return coded.ExitCode()
	}
	return -1 // the command returned an error without reporting it
}

func external(ctx context.Context, binary string, args []string, out io.Writer) int {
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Env = append(os.Environ(), "ETCDCTL_API=2")
	cmd.Stdout, cmd.Stderr = out, out
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	_ = cmd.Run()
	return cmd.ProcessState.ExitCode()
}

// A lockedBuffer can be written concurrently by a command and its children.
type lockedBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
