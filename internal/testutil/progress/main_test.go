package main

import (
	"strings"
	"testing"
)

func TestOnlyResultsAndTheOutputOfFailuresArePrinted(t *testing.T) {
	const input = `{"Action":"start","Package":"slow"}
{"Action":"output","Package":"slow","Test":"TestGood","Output":"good's log\n"}
{"Action":"output","Package":"slow","Test":"TestBad","Output":"=== RUN TestBad\n"}
{"Action":"output","Package":"slow","Test":"TestBad","Output":"bad's log\n"}
{"Action":"output","Package":"slow","Test":"TestHung","Output":"panic: timed out\n"}
{"Action":"output","Package":"slow","Test":"TestGood","Output":"--- PASS: TestGood\n"}
{"Action":"output","Package":"slow","Test":"TestGood","Output":"SIGQUIT: quit\n"}
{"Action":"pass","Package":"slow","Test":"TestGood"}
{"Action":"fail","Package":"slow","Test":"TestBad"}
{"Action":"skip","Package":"untested"}
{"Action":"pass","Package":"quick","Elapsed":0.5}
{"Action":"build-output","ImportPath":"broken","Output":"a.go: syntax error\n"}
not JSON
{"Action":"fail","Package":"slow","Elapsed":9}
{"Action":"output","Package":"killed","Test":"TestLong","Output":"last words\n"}
`
	const want = `[2/4] ok   quick (0.5s)
a.go: syntax error
not JSON
bad's log
panic: timed out
SIGQUIT: quit
[3/4] FAIL slow (9.0s)
last words
FAIL: slow
`
	var got strings.Builder
	r := report{w: &got, total: "4", running: map[string]*run{}}
	r.read(strings.NewReader(input))
	if got.String() != want {
		t.Errorf("got\n%s\nwant\n%s", &got, want)
	}
}

func TestSkippedTestsAreCountedWithTheirRemedy(t *testing.T) {
	const input = `{"Action":"output","Package":"a","Test":"A","Output":"missing prerequisite: no jq; remedy: add it\n"}
{"Action":"skip","Package":"a","Test":"Long"}
{"Action":"skip","Package":"a","Test":"A"}
{"Action":"pass","Package":"a"}
{"Action":"output","Package":"b","Test":"B","Output":"  b_test.go:9: missing prerequisite: no dig; remedy: add it\n"}
{"Action":"skip","Package":"b","Test":"B"}
{"Action":"pass","Package":"b","Test":"C"}
{"Action":"pass","Package":"b"}
`
	const want = "[1/2] skip a (0.0s, 2 skipped)\n" +
		"[2/2] ok   b (0.0s, 1 skipped)\n" +
		"1 test skipped by design: long-running tests (see `make help`), and cases for other systems\n" +
		"2 tests skipped: no dig, no jq\n" +
		"  remedy: add it\n"
	var got strings.Builder
	r := report{w: &got, total: "2", running: map[string]*run{}}
	r.read(strings.NewReader(input))
	if got.String() != want {
		t.Errorf("got\n%s\nwant\n%s", &got, want)
	}
}

func TestTheSlowestPackagesAndTestsAreListed(t *testing.T) {
	const input = `{"Action":"pass","Package":"a","Test":"Quick","Elapsed":1}
{"Action":"pass","Package":"a","Test":"Parallel/one","Elapsed":7}
{"Action":"attr","Package":"a","Test":"Parallel/two","Key":"slot-wait","Value":"1m0s"}
{"Action":"pass","Package":"a","Test":"Parallel/two","Elapsed":66}
{"Action":"pass","Package":"a","Test":"Parallel"}
{"Action":"pass","Package":"a","Elapsed":8}
{"Action":"output","Package":"b","Output":"ok  \tb\t(cached)\n"}
{"Action":"pass","Package":"b"}
{"Action":"fail","Package":"c","Test":"Bad","Elapsed":5}
{"Action":"fail","Package":"c","Elapsed":9}
`
	const want = `[1/3] ok   a (8.0s)
[2/3] ok   b (cached)
[3/3] FAIL c (9.0s)
slowest packages:
     9.0s c
     8.0s a
slowest tests:
     7.0s a Parallel
     5.0s c Bad
FAIL: c
`
	var got strings.Builder
	r := report{w: &got, total: "3", running: map[string]*run{}, slowest: 2}
	r.read(strings.NewReader(input))
	if got.String() != want {
		t.Errorf("got\n%s\nwant\n%s", &got, want)
	}
}

type closeCounter int

func (c *closeCounter) Close() error {
	*c++
	return nil
}

func TestTheGateOpensWhenEveryPackageIsReady(t *testing.T) {
	var closed closeCounter
	g := gate{queue: &closed, waiting: 3, ready: map[string]bool{}}
	for _, step := range []struct {
		event  event
		closed closeCounter
	}{
		{event{Action: "pass", Package: "cached"}, 0},
		{event{Action: "cont", Package: "a", Test: "One"}, 0},
		{event{Action: "cont", Package: "a", Test: "Two"}, 0},
		{event{Action: "start", Package: "b"}, 0},
		{event{Action: "pass", Package: "b", Test: "Serial"}, 0},
		{event{Action: "fail", Package: "b"}, 1},
		{event{Action: "pass", Package: "a"}, 1},
	} {
		g.add(step.event)
		if closed != step.closed {
			t.Fatalf("after %+v, the queue was released %d times, want %d", step.event, closed, step.closed)
		}
	}
}
