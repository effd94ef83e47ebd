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
