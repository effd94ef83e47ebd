package ctl

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/sdk"
)

func testRevokedWaiter(t *testing.T, client *sdk.Client, endpoint string) {
	none := strings.NewReader("")
	holder := start(t, endpoint, none, "lock", "revoked")
	holder.awaitOutput("revoked/")
	waiter := start(t, endpoint, none, "lock", "revoked", "--", "true")
	awaitKeys(t, client, "revoked/", 2)
	keys, err := client.Get(t.Context(), "revoked/", sdk.WithPrefix())
	if err != nil {
		t.Fatal(err)
	}
	newest := slices.MaxFunc(keys.KVs, func(a, b sdk.KV) int { return cmp.Compare(a.CreateRevision, b.CreateRevision) })
	if err := client.Revoke(t.Context(), newest.Lease); err != nil {
		t.Fatal(err)
	}
	if !waiter.err.wait("waiting again with a new lease") || strings.Contains(waiter.err.String(), "--endpoints") {
		t.Errorf("the waiter warned %q; want the new lease mentioned, and no advice about endpoints", waiter.err)
	}
	holder.interrupt()
	if a, b := holder.wait(), waiter.wait(); a != 0 || b != 0 {
		t.Errorf("exit codes %d and %d; want 0", a, b)
	}
}

func testSemaphore(t *testing.T, client *sdk.Client, endpoint string) {
	none := strings.NewReader("")
	holder := start(t, endpoint, none, "semaphore", "s1", "--permits", "2", "--take", "2")
	holder.awaitOutput("s1/")
	waiter := start(t, endpoint, none, "semaphore", "s1", "--", "sh", "-c", "echo $MUSTER_LOCK_TOKEN; exit 7")
	awaitKeys(t, client, "s1/", 2)
	if waiter.out.String() != "" {
		t.Errorf("a third permit was granted, but the semaphore has only two: %q", waiter.out)
	}
	holder.interrupt()
	if code := holder.wait(); code != 0 {
		t.Errorf("the holder exits %d with %q", code, holder.err)
	}
	if code := waiter.wait(); code != 7 || !strings.HasPrefix(waiter.out.String(), "0.") {
		t.Errorf("exit code %d, output %q; want the command's exit code and a token", code, waiter.out)
	}
	wrong := start(t, endpoint, none, "semaphore", "s1", "--permits", "3")
	if code := wrong.wait(); code != exitError || !strings.Contains(wrong.err.String(), "the stored limit is 2, but this client specified 3") {
		t.Errorf("another limit: exit code %d with %q", code, wrong.err)
	}
}

func testBarrier(t *testing.T, endpoint string) {
	none := strings.NewReader("")
	do := func(what string) {
		t.Helper()
		if r := start(t, endpoint, none, "barrier", what, "b1"); r.wait() != 0 {
			t.Fatalf("%s: %q", what, r.err)
		}
	}
	do("wait")
	do("raise")
	impatient := start(t, endpoint, none, "barrier", "wait", "b1")
	waiter := start(t, endpoint, none, "barrier", "wait", "b1")
	impatient.interrupt()
	if code := impatient.wait(); code != exitError {
		t.Errorf("an interrupted wait exits %d; want %d", code, exitError)
	}
	do("lower")
	if code := waiter.wait(); code != 0 {
		t.Errorf("the waiter exits %d with %q", code, waiter.err)
	}
}

func testGroup(t *testing.T, client *sdk.Client, endpoint string) {
	none := strings.NewReader("")
	watch := start(t, endpoint, none, "group", "watch", "g1")
	first := start(t, endpoint, none, "group", "join", "g1", "first")
	first.awaitOutput("first")
	watch.awaitOutput("+ first, g1/") // the watch is now established
	first.interrupt()
	first.wait()
	member := start(t, endpoint, none, "group", "join", "g1", "anne", "--", "sh", "-c", "echo here; read line; exit 0")
	if code := member.wait(); code != 0 || member.out.String() != "here\n" {
		t.Errorf("the member's command exits %d with %q, %q", code, member.out, member.err)
	}
	watch.awaitOutput("+ anne, g1/")
	watch.awaitOutput("- anne, g1/")
	watch.interrupt()
	if code := watch.wait(); code != 0 {
		t.Errorf("the watch exits %d with %q", code, watch.err)
	}
	member = start(t, endpoint, none, "group", "join", "g1", "bob")
	member.awaitOutput("bob")
	list := start(t, endpoint, none, "group", "list", "g1", "-w", "json")
	var got groupResult
	if code := list.wait(); code != 0 || json.Unmarshal([]byte(list.out.String()), &got) != nil || len(got.Members) != 1 || got.Members[0].Value != "bob" {
		t.Errorf("list exits %d with %s, %s; want bob alone", code, list.out, list.err)
	}
	member.interrupt()
	member.wait()
	awaitKeys(t, client, "g1/", 0)
}
