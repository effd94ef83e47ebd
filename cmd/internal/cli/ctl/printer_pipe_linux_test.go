package ctl

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/poll"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// A pipeRig runs ctl as a process whose output is a pipe. Its queue or topic is called name.
type pipeRig struct {
	jobRig
	client *sdk.Client
	name   string
	kind   string // "queue" or "topic"
	socket bool   // the output is a socket pair, as under Node.js
}

// A pipedRun is a running ctl, and the reading end of its output.
type pipedRun struct {
	*os.File
	t      *testing.T
	cmd    *exec.Cmd
	stderr *screen
}

func (r pipeRig) add(values ...string) {
	r.Helper()
	verb := map[string]string{"queue": "put", "topic": "publish"}[r.kind]
	if c := start(r.T, r.endpoint, nil, append([]string{r.kind, verb, r.name}, values...)...); c.wait() != 0 {
		r.Fatal(c.err)
	}
}

// args returns the command that prints one value if finite is set, and otherwise all.
func (r pipeRig) args(finite bool) string {
	switch {
	case r.kind == "queue" && finite:
		return "queue take " + r.name
	case r.kind == "queue":
		return "queue take --forever " + r.name
	case finite:
		return "topic subscribe --cursor c --count 1 " + r.name
	}
	return "topic subscribe --cursor c " + r.name
}

func (r pipeRig) openEnds() (reading, writing *os.File) {
	if r.socket {
		pair := must.Have(unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0))(r)
		return os.NewFile(uintptr(pair[0]), "reading"), os.NewFile(uintptr(pair[1]), "writing")
	}
	reading, writing, err := os.Pipe()
	must.Do(r, err)
	return reading, writing
}

func (r pipeRig) pipe(args string) pipedRun {
	reading, writing := r.openEnds()
	defer writing.Close()
	ctx, cancel := context.WithTimeout(r.Context(), testTimeout)
	words := strings.Fields("-test.run=^TestJobs$ -- --endpoints " + r.endpoint + " " + args)
	p := pipedRun{reading, r.T, exec.CommandContext(ctx, os.Args[0], words...), newScreen()}
	p.cmd.Env, p.cmd.Stdout, p.cmd.Stderr = append(os.Environ(), "CTL_TEST_PROCESS=1"), writing, p.stderr
	must.Do(r, p.cmd.Start())
	r.Cleanup(func() {
		cancel()
		p.cmd.Wait()
		reading.Close()
	})
	return p
}

// wantNext checks the value that the next run gets, and that an item has lost no attempt.
func (r pipeRig) wantNext(value string) {
	r.Helper()
	script := "echo ${MUSTER_ITEM_ATTEMPT:-1}; cat"
	c := r.start(r.args(true), script)
	if code := c.wait(); code != 0 || c.out.String() != "1\n"+value {
		r.Errorf("the next run exits with %d and has the attempt and value %.40q (%s); want 1 and %.40q",
			code, c.out, c.err, value)
	}
}

// wantFailure checks that p has lost its reader within value, which is kept, and has failed once.
func (r pipeRig) wantFailure(p pipedRun, value string) {
	r.Helper()
	p.cmd.Wait()
	if p.cmd.ProcessState.ExitCode() != exitBrokenPipe || !strings.Contains(p.stderr.String(), "whole value") {
		r.Errorf("got %v with %q; want exit code 141 and a warning", p.cmd.ProcessState, p.stderr)
	}
	if r.kind == "queue" {
		r.run(r.args(true), "echo $MUSTER_ITEM_ATTEMPT; cat", 0, "2\n"+value)
		return
	}
	r.run("get "+r.name+"/cursors/c", "", 0, "whole value")
	r.wantNext(value)
}

// read takes exactly the given text.
func (p pipedRun) read(want string) {
	p.t.Helper()
	got := make([]byte, len(want))
	if _, err := io.ReadFull(p, got); err != nil || string(got) != want {
		p.t.Fatalf("read %.40q, %v (%s); want %.40q", got, err, p.stderr, want)
	}
}

// awaitUnread waits until there is something to read.
func (p pipedRun) awaitUnread() {
	p.t.Helper()
	must.Do(p.t, poll.Every(testTimeout, time.Millisecond, func() error {
		if n, err := unix.IoctlGetUint32(int(p.Fd()), unix.TIOCINQ); n == 0 {
			return fmt.Errorf("the pipe is empty (%w): %s", err, p.stderr)
		}
		return nil
	}))
}

// into passes the pipe to a shell script, and checks what that prints.
func (p pipedRun) into(script, want string) {
	p.t.Helper()
	p.awaitUnread()
	reader := exec.CommandContext(p.t.Context(), "sh", "-c", script)
	reader.Stdin = p.File
	if got, err := reader.Output(); err != nil || string(got) != want {
		p.t.Errorf("%s printed %q, %v; want %q", script, got, err, want)
	}
	p.Close()
}

func (p pipedRun) wantExit(code int) {
	p.t.Helper()
	p.cmd.Wait()
	if p.cmd.ProcessState.ExitCode() != code || p.stderr.String() != "" {
		p.t.Errorf("got %v with %q; want exit code %d and no message", p.cmd.ProcessState, p.stderr, code)
	}
}

const exitBrokenPipe = 128 + int(syscall.SIGPIPE)

func TestOnlyWhatAPipesReaderHasTakenIsAcknowledged(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1)
	large := strings.Repeat("x", 100<<10) // more than a pipe holds
	both := map[string]func(pipeRig){
		"a shell reads a byte at a time": func(r pipeRig) {
			r.add("a", "b", "c", "d")
			p := r.pipe(r.args(false))
			p.into("read a; read b; echo $a$b", "ab\n")
			p.wantExit(exitBrokenPipe)
			r.wantNext("c")
		},
		"head reads all that is buffered": func(r pipeRig) {
			r.add("a", "b", "c", "d", "e")
			p := r.pipe(r.args(false) + " -w json")
			p.into("head -n 3 | grep -c value", "3\n")
			p.wantExit(exitBrokenPipe)
			r.wantNext("d")
		},
		"a finite run loses its reader": func(r pipeRig) {
			r.add("a")
			p := r.pipe(r.args(true))
			p.Close()
			p.wantExit(exitBrokenPipe)
			r.wantNext("a")
		},
		"a large value is read in part": func(r pipeRig) {
			r.add(large+"1", large+"2")
			p := r.pipe(r.args(false))
			p.read(large + "1\n" + large)
			p.Close()
			r.wantFailure(p, large+"2")
		},
		"read leaves a final newline":        testFinalNewline,
		"read leaves a line":                 testUnreadLine,
		"a socket's reader leaves a newline": func(r pipeRig) { r.socket = true; testFinalNewline(r) },
		"a socket's reader leaves a line":    func(r pipeRig) { r.socket = true; testUnreadLine(r) },
		"a socket's reader stops": func(r pipeRig) {
			r.socket = true
			r.add("a", "b", "c")
			p := r.pipe(r.args(false))
			p.read("a\n")
			p.awaitUnread()
			p.Close()
			p.wantExit(exitBrokenPipe)
			r.wantNext("b")
		},
		"SIGTERM ends a wait on a socket": func(r pipeRig) { r.socket = true; testStopBehindPipe(r, "b") },
		"SIGTERM ends a wait":             func(r pipeRig) { testStopBehindPipe(r, "b") },
		"SIGTERM ends a blocked write":    func(r pipeRig) { testStopBehindPipe(r, large) },
		"the caller waits before it reads": func(r pipeRig) {
			r.add("a", "b")
			p := r.pipe(r.args(true))
			p.wantExit(0)
			p.read("a\n")
			r.wantNext("b")
		},
	}
	tests := map[string]map[string]func(pipeRig){
		"queue": {"a lost session adds no copy": testLostSessionBehindPipe},
		"topic": {
			"saves are shared":               testSavesAreShared,
			"an idle reader is awaited once": testIdleReaderOfMessages,
			"a move wins over a late save":   testMoveBehindPipe,
		},
	}
	n := 0
	for kind, own := range tests {
		for _, cases := range []map[string]func(pipeRig){both, own} {
			for name, test := range cases {
				n++
				rig := pipeRig{client: cluster.Client(), name: fmt.Sprint("piped", n), kind: kind}
				t.Run(kind+"/"+name, func(t *testing.T) {
					slot.Parallel(t)
					rig.jobRig = jobRig{t, cluster.Endpoints()[0]}
					test(rig)
				})
			}
		}
	}
}

func testFinalNewline(r pipeRig) {
	r.add("a\n", "b\n", "", "c")
	p := r.pipe(r.args(true))
	p.into("read x; echo $x", "a\n")
	p.wantExit(0)

	p = r.pipe(r.args(false))
	p.read("b\n\n")
	p.awaitUnread()
	p.Close()
	p.wantExit(exitBrokenPipe)
	r.wantNext("")
}

func testUnreadLine(r pipeRig) {
	r.add("a\nb")
	p := r.pipe(r.args(true))
	p.into("read x; echo $x", "a\n")
	r.wantFailure(p, "a\nb")
}

func testStopBehindPipe(r pipeRig, unread string) {
	r.add("a", unread, "c")
	p := r.pipe(r.args(false))
	p.read("a\n")
	p.awaitUnread()
	must.Do(r, p.cmd.Process.Signal(syscall.SIGTERM))
	p.wantExit(0)
	r.wantNext(unread)
}

func testLostSessionBehindPipe(r pipeRig) {
	r.add("a", "b", "c")
	p := r.pipe(r.args(false))
	p.awaitUnread()
	stats := must.Have(queue.New(r.client, r.name).Stats(r.Context()))(r)
	if stats.Ready != 2 {
		r.Errorf("a worker with an idle reader leaves %+v; want 2 ready items", stats)
	}

	markers := must.Have(r.client.Get(r.Context(), r.name+"/marks/work/", sdk.WithPrefix()))(r)
	must.Do(r, r.client.Revoke(r.Context(), markers.KVs[0].Lease))
	r.run("queue take --no-wait "+r.name, "", 0, "a\n")
	p.read("a\nb\nc\n")
	if !p.stderr.wait("may be delivered again") {
		r.Errorf("the worker printed %q", p.stderr)
	}
}

func testSavesAreShared(r pipeRig) {
	const count = 300
	for range count / 50 {
		must.Have(topic.New(r.client, r.name).Publish(r.Context(), make([][]byte, 50)...))(r)
	}
	r.add("last")
	began := time.Now()
	p := r.pipe(fmt.Sprint("topic subscribe --cursor c --count ", count, " ", r.name))
	lines := 0
	for s := bufio.NewScanner(p); s.Scan(); {
		lines++
	}
	p.wantExit(0)

	// Besides one save per interval, there are the cursor's creation, the first save and the last.
	limit := 3 + int64(time.Since(began)/saveInterval)
	cursor := must.Have(r.client.Get(r.Context(), r.name+"/cursors/c"))(r).KVs[0]
	if lines != count || cursor.Version > limit {
		r.Errorf("%d lines cost %d writes; want %d lines and at most %d", lines, cursor.Version, count, limit)
	}
	r.wantNext("last")
}

// A run with --count acknowledges unread messages only if it gets to its end.
func testIdleReaderOfMessages(r pipeRig) {
	values := strings.Split("abcdefghijklmnopqrst", "") // too many to wait for each within testTimeout
	r.add(values...)
	p := r.pipe("topic subscribe --cursor c --count 100 " + r.name)
	p.read("a\n")
	must.Do(r, poll.Every(testTimeout, 10*time.Millisecond, func() error {
		if n, _ := unix.IoctlGetUint32(int(p.Fd()), unix.TIOCINQ); int(n) != 2*(len(values)-1) {
			return fmt.Errorf("the pipe holds %d bytes", n)
		}
		return nil
	}))
	p.read("b\nc\n")
	p.Close()
	r.add("u")
	p.wantExit(exitBrokenPipe)
	r.wantNext("d")
}

func testMoveBehindPipe(r pipeRig) {
	r.add("a", "b", "c", "d")
	p := r.pipe("topic subscribe --cursor c --count 2 " + r.name)
	p.read("a\nb")
	r.run("topic seek "+r.name+" c 4", "", 0, "")
	p.read("\n")
	p.wantExit(0)
	r.wantNext("d")
}

// This test compacts the store, so it has its own.
func TestAGapIsSavedWithoutAPipesReader(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1)
	r := pipeRig{jobRig{t, cluster.Endpoints()[0]}, cluster.Client(), "news", "topic", false}
	r.add("a", "b", "c")
	r.wantNext("a")
	r.run("del "+r.name+"/log/ --prefix", "", 0, "3")
	r.add("d")
	now := must.Have(r.client.Get(r.Context(), r.name))(r).Header.Revision
	r.run(fmt.Sprint("compaction ", now), "", 0, "")

	p := r.pipe(r.args(false))
	p.awaitUnread()
	p.Close()
	p.cmd.Wait()
	c := r.start(r.args(true), "")
	c.wait()
	if !strings.Contains(p.stderr.String(), "2 messages") || c.out.String()+c.err.String() != "d\n" {
		r.Errorf("the first run warns %q; the next prints %q and %q", p.stderr, c.out, c.err)
	}
}
