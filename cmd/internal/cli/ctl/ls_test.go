package ctl

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/cmd/internal/inspect"
	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// putAll writes keys whose value is "value".
func putAll(t *testing.T, cluster *mustertest.Cluster, keys ...string) {
	t.Helper()
	client := cluster.Client()
	for chunk := range slices.Chunk(keys, 100) {
		var txn sdk.Txn
		for _, key := range chunk {
			txn.Then = append(txn.Then, sdk.OpPut(key, []byte("value")))
		}
		if _, err := client.Txn(t.Context(), txn); err != nil {
			t.Fatal(err)
		}
	}
}

// ctlAt returns a function that runs a command, whose arguments are separated by spaces.
func ctlAt(t *testing.T, endpoint string) func(line string) outcome {
	return func(line string) outcome {
		t.Helper()
		return runToEnd(t, "", append([]string{"--endpoints", endpoint}, strings.Split(line, " ")...)...)
	}
}

var printedTime = regexp.MustCompile(`\d{4}-\d\d-\d\dT[\d:.]+Z`)

func TestLsListsOneLevel(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1)
	putAll(t, cluster, "/app", "/app-old/a", "/app/", "/app//x", "/app/db/host", "/app/db/r/1", "/app/limit", "/apple",
		"bin/\x1b[2J\n", "bin/\xff\xff/a", "\x00", "\xff/a")
	many := make([]string, inspect.MaxLimit+10)
	for i := range many {
		many[i] = fmt.Sprintf("many/%04d", i)
	}
	many[inspect.MaxLimit-1] += "/" // the first page ends with a folder
	putAll(t, cluster, many...)

	const contents = "/app/, -, 5, TIME\n/app//, 1, -, -\n/app/db/, 2, -, -\n/app/limit, -, 5, TIME\n"
	cases := map[string]string{
		"ls": "\\x00, -, 5, TIME\n/, 8, -, -\nbin/, 2, -, -\nmany/, 1010, -, -\n\\xff/, 1, -, -\n",

		"ls /app/":                     contents,
		"ls /app":                      "/app, -, 5, TIME\n" + contents,
		"ls /app/limit":                "/app/limit, -, 5, TIME\n",
		"ls /app/db":                   "/app/db/host, -, 5, TIME\n/app/db/r/, 1, -, -\n",
		"ls /ap":                       "",
		"ls app":                       "",
		"ls /app --prefix --keys-only": "/app\n/app-old/\n/app/\n/apple\n",
		"ls bin":                       "bin/\\x1b[2J\\n, -, 5, TIME\nbin/\\xff\\xff/, 1, -, -\n",
		"ls bin --keys-only":           "bin/\x1b[2J\n\nbin/\xff\xff/\n",
		"ls \xff --hex":                "\\xff\\x2f\\x61, -, 5, TIME\n",
		"ls many --keys-only":          strings.Join(many, "\n") + "\n",
	}
	// A port that serves only gRPC stands for etcd, which has no inspection routes.
	grpcOnly := mustertest.Start(t, 1, "--listen-client-http-urls=http://"+testcluster.FreeAddr(t))
	stored := must.Get(cluster.Client().Get(t.Context(), "", sdk.WithPrefix()))
	var keys []string
	for _, kv := range stored.KVs {
		keys = append(keys, kv.Key)
	}
	putAll(t, grpcOnly, keys...)

	ctl, plain := ctlAt(t, cluster.Endpoints()[0]), ctlAt(t, grpcOnly.Endpoints()[0])
	for line, want := range cases {
		got := ctl(line)
		got.stdout = printedTime.ReplaceAllString(got.stdout, "TIME")
		if got != (outcome{stdout: want}) {
			t.Errorf("%q: got %#v, want %q", line, got, want)
		}
		if got, want := plain(line), strings.ReplaceAll(want, "TIME", "-"); got != (outcome{stdout: want}) {
			t.Errorf("%q with etcd's API: got %#v, want %q", line, got, want)
		}
	}

	for line, want := range map[string]string{
		"ls none -w json": `{"entries":[]}`,
		"ls bin -w json": `{"entries":[{"name":"bin/\u001b[2J\n","folder":false,"size":5,"mod_revision":2,` +
			`"changed":"TIME"},{"name":"bin/\ufffd\ufffd/","name_base64":"YmluL///Lw==","folder":true,"keys":1}]}`,
	} {
		got := strings.ReplaceAll(printedTime.ReplaceAllString(ctl(line).stdout, "TIME"), "\ufffd", `\ufffd`)
		if got != want+"\n" {
			t.Errorf("%q: got %s, want %s", line, got, want)
		}
	}
}

func TestLsAndCompletionShowOnlyWhatTheUserMayRead(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1, "--bcrypt-cost=4")
	putAll(t, cluster, "/app/db/host", "/app/secret", "/other/a")
	ctl := ctlAt(t, cluster.Endpoints()[0])
	for line := range strings.SplitSeq("user add root:secret,user grant-role root root,role add r,"+
		"role grant-permission r read --prefix /app/db/,user add anne:secret,user grant-role anne r,auth enable", ",") {
		if o := ctl(line); o.code != 0 {
			t.Fatalf("%s: %+v", line, o)
		}
	}

	for line, want := range map[string]string{
		"ls": "/, 1, -, -\n", "ls /app": "/app/db/, 1, -, -\n", "ls /app/db/x": "",
	} {
		if got := ctl(line + " --user anne:secret"); got != (outcome{stdout: want}) {
			t.Errorf("%s: got %+v, want %q", line, got, want)
		}
	}
	for _, line := range []string{"ls /other --user anne:secret", "ls /none --user anne:secret", "ls"} {
		if got := ctl(line); got.code != exitError || got.stdout != "" {
			t.Errorf("%s: got %+v, want a refusal", line, got)
		}
	}
	for line, want := range map[string]string{"ls /": "/app/ :6", "edit /app/db/": "/app/db/host :4", "get /o": ":4"} {
		if got := strings.Join(offered(t, cluster.Endpoints()[0], "--user anne:secret "+line), " "); got != want {
			t.Errorf("%s is completed with %q, want %q", line, got, want)
		}
	}
}

func TestGetRawWritesOnlyTheValue(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1)
	ctl := ctlAt(t, cluster.Endpoints()[0])
	for _, value := range []string{"\x00\xff\x1b\r\n", "line\n", "", "word"} {
		ctl("put k " + value)
		if got := ctl("get k --raw"); got != (outcome{stdout: value}) {
			t.Errorf("got %#v, want %q", got, value)
		}
	}
	if got := ctl("get k --raw --rev 3"); got != (outcome{stdout: "line\n"}) {
		t.Errorf("an earlier revision gives %#v", got)
	}
	if got := ctl("get none --raw"); got != (outcome{"", "Error: the key \"none\" does not exist\n", exitError}) {
		t.Errorf("a missing key gives %#v", got)
	}
	for _, other := range []string{
		"z", "--prefix", "--from-key", "--keys-only", "--count-only", "--print-value-only", "--hex", "-w json",
	} {
		if got := ctl("get k --raw " + other); got.code != exitArgs || got.stdout != "" {
			t.Errorf("--raw %s gives %+v, want a usage error", other, got)
		}
	}
}
