package ctl

import (
	"encoding/json"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// offered returns the completions for the last word of line, followed by cobra's directive.
func offered(t *testing.T, endpoint, line string) []string {
	t.Helper()
	var out, errOut strings.Builder
	args := append([]string{"__complete", "--endpoints", endpoint}, strings.Split(line, " ")...)
	if code := execute(t.Context(), args, strings.NewReader("secret\n"), &out, &errOut); code != 0 || strings.Contains(errOut.String(), "Password") || strings.Contains(errOut.String(), "Error") {
		t.Errorf("%s: exit code %d, stderr %q", line, code, &errOut)
	}
	return strings.Fields(out.String())
}

func TestNamesAreCompletedFromTheCluster(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1, "--bcrypt-cost=4")
	endpoint := cluster.Endpoints()[0]
	keys := strings.Fields(`app app/a app/db/host app/db/port app/$(date) app/z /muster/hosts/h1 /muster/v1/ovr-node/h2
		/muster/v1/inst/default/web/w1 /muster/v1/inst/default/web/w2 /muster/v1/inst/shop/web/s1 /muster/v1/inst/shop/db/d1
		/muster/v1/svc/default/mail`)
	keys = append(keys, "app/a\nb", "app/\x1b[2J")
	for i := range 2 * maxCompletions {
		keys = append(keys, fmt.Sprintf("app/many/k%04d", i))
	}
	for chunk := range slices.Chunk(keys, 100) {
		var txn sdk.Txn
		for _, key := range chunk {
			txn.Then = append(txn.Then, sdk.OpPut(key, []byte("{}")))
		}
		if _, err := cluster.Client().Txn(t.Context(), txn); err != nil {
			t.Fatal(err)
		}
	}
	check := func(cases map[string]string) {
		t.Helper()
		for line, want := range cases {
			if got := strings.Join(offered(t, endpoint, line), " "); got != want {
				t.Errorf("%q: got %q, want %q", line, got, want)
			}
		}
	}
	// The directive 4 excludes file names, and 6 also omits the space after a completion.
	check(map[string]string{
		"get ":                               "/ app app/ :6",
		"get app/":                           "app/a app/db/ app/many/ app/z :6",
		"ls app/d":                           "app/db/ :6",
		"edit app/db/h":                      "app/db/host :4",
		"watch app/db/h":                     "app/db/host :4",
		"explain key app/db/h":               "app/db/host :4",
		"make-mirror ":                       ":0",
		"del app/a app/db/p":                 "app/db/port :4",
		"put app/a ":                         ":0",
		"role grant-permission r read app/d": "app/db/ :6",
		"import f --prefix app/d":            "app/db/ :6",
		"service show ":                      "db.shop mail web web.shop :4",
		"service show web.":                  "web.default web.shop :4",
		"service set --namespace shop ":      "db mail.default web web.default :4",
		"service drain w":                    "web.shop/ web/ :6",
		"service drain web/w1 web.shop/":     "web.shop/s1 :4",
		"explain service web/":               "web/w1 web/w2 :4",
		"node drain ":                        "h1 h2 :4",
		"node drain h1 ":                     ":0",
	})
	if got := offered(t, endpoint, "get app/many/"); len(got) != maxCompletions+2 || got[0] != "app/many/" {
		t.Errorf("a large folder gives %d completions, starting with %q", len(got), got[0])
	}

	for line := range strings.SplitSeq("user add root:secret,user grant-role root root,role add r,role grant-permission r read --prefix /muster/v1/inst/default/,"+
		"user add anne:secret,user grant-role anne r,auth enable", ",") {
		if o := runToEnd(t, "", append(strings.Fields(line), "--endpoints", endpoint)...); o.code != 0 {
			t.Fatalf("%s: %+v", line, o)
		}
	}
	check(map[string]string{
		"get app/d":                        ":4",
		"--user root get app/d":            ":4",
		"--user root:secret get app/d":     "app/db/ :6",
		"--user anne:secret service show ": "web :4",
	})
}

func TestCompletionGivesUpOnASilentServer(t *testing.T) {
	slot.Parallel(t)
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	start := time.Now()
	got := offered(t, silent.Addr().String(), "--command-timeout 1m service show ")
	if took := time.Since(start); !slices.Equal(got, []string{":4"}) || took > 20*time.Second {
		t.Errorf("got %q after %v", got, took)
	}
}

func TestConsoleAndSnapshotSavePrintJSON(t *testing.T) {
	slot.Parallel(t)
	endpoint, file := mustertest.Start(t, 1).Endpoints()[0], filepath.Join(t.TempDir(), "a.db")
	for _, c := range []struct {
		args        []string
		field, want string
	}{
		{[]string{"console"}, "url", "/console/"},
		{[]string{"snapshot", "save", file}, "file", file},
	} {
		o := runToEnd(t, "", append(c.args, "--endpoints", endpoint, "-w", "json")...)
		var got map[string]string
		if err := json.Unmarshal([]byte(o.stdout), &got); err != nil || o.code != 0 || !strings.HasSuffix(got[c.field], c.want) {
			t.Errorf("%v: %+v, %v", c.args, o, err)
		}
	}
}
