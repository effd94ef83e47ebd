package ctl

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestALeaseIDIsDecimalOnlyIfItCannotBeHexadecimal(t *testing.T) {
	for text, want := range map[string]int64{
		"10": 0x10, "1234567890123456": 0x1234567890123456, "00000000000000010": 0x10,
		"10000000000000000": 1e16, "9223372036854775807": 1<<63 - 1,
		"9223372036854775808": 0, "1000000000000000a": 0, "": 0,
	} {
		if got, err := parseLeaseID(text); (err != nil) != (want == 0) || err == nil && got != want {
			t.Errorf("%q: got %d and the error %v, want %d", text, got, err, want)
		}
	}
}

func TestEveryCommandTakesADecimalLeaseID(t *testing.T) {
	slot.Parallel(t)
	endpoint := cluster.Start(t, 1).Members[0].Client
	run := func(stdin, want string, args ...string) string {
		t.Helper()
		got := runToEnd(t, stdin, append(args, "--endpoints="+endpoint)...)
		if !strings.Contains(got.stdout, want) {
			t.Fatalf("%q: got %+v, want %q", args, got, want)
		}
		return got.stdout
	}
	hex := strings.Fields(run("", "granted", "lease", "grant", time.Hour.String()))[1]
	id := fmt.Sprint(must.Have(strconv.ParseInt(hex, 16, 64))(t))

	run("", "OK", "put", "k", "v", "--lease", id)
	run(`lease("k") = "`+id+`"`+"\n\n\n\n", "SUCCESS", "txn")
	run("", hex+" granted", "lease", "timetolive", id)
	run("", hex+" keepalived", "lease", "keep-alive", "--once", id)
	run("", hex+" revoked", "lease", "revoke", id)
}
