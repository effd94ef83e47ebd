package ctl

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestDelSparesMustersOwnKeys(t *testing.T) {
	t.Parallel()
	cluster := mustertest.Start(t, 1, "--unsafe-no-fsync")
	r := &syncRig{T: t, endpoint: cluster.Endpoints()[0], client: cluster.Client(), asMuster: true}
	fill := func() int64 { return r.put("v", "/a", "/muster", "/muster/x", "/muster0", "z") }
	const kept = "Kept Muster's own keys under /muster/. To delete them too, add --include-system to del.\n"

	for _, c := range []struct{ args, deleted string }{
		{"/ --prefix", "3\n/a\nv\n/muster\nv\n/muster0\nv\n"},
		{"/muster --prefix", "2\n/muster\nv\n/muster0\nv\n"},
		{"/muster/ --from-key", "2\n/muster0\nv\nz\nv\n"},
		{"--range /b /muster/y", "1\n/muster\nv\n"},
		{"--range /b /muster0", "1\n/muster\nv\n"},
	} {
		del := "del --prev-kv " + c.args
		r.input = "\n" + del + "\nget /muster/x\n\n\n"
		outputs := map[string]string{del: c.deleted, "txn": "SUCCESS\n\n" + c.deleted + "\n/muster/x\nv\n"}
		for command, want := range outputs {
			fill()
			if got := r.ok(command); got != kept+want {
				t.Errorf("%s with %s prints %q, want %q", command, c.args, got, kept+want)
			}
			r.expectKeys("/muster/x", "/muster/x v")
		}
		r.ok(del+" --include-system", "/muster/x\n", "To reverse it")
		r.expectKeys("/muster/x", "")
	}

	rev := fill()
	var result struct {
		Header  struct{ Revision int64 }
		Deleted int
	}
	must.Do(t, json.Unmarshal([]byte(strings.TrimPrefix(r.ok("del / --from-key -w json"), kept)), &result))
	if result.Header.Revision != rev+1 || result.Deleted != 4 {
		t.Errorf("got %+v, want 4 deletions at revision %d", result, rev+1)
	}

	r.input = "\ndel / --prefix --include-system\n\n\n"
	for _, command := range []string{"del /muster/ --prefix", "del /muster/x", "txn"} {
		fill()
		r.ok(command)
		r.expectKeys("/muster/x", "")
	}

	// This role may not read, and has no access to /muster/.
	fill()
	for _, args := range []string{
		"user add root:pw", "user grant-role root root", "user add ann:pw", "role add ann", "user grant-role ann ann",
		"role grant-permission ann write / /muster/", "role grant-permission ann write /muster0 0", "auth enable",
	} {
		r.ok(args)
	}
	r.ok("del / --prefix --user ann:pw", kept+"3\n")
	r.run(t.Context(), "del / --from-key --user ann:pw", exitError, "permission denied")
}

func TestDelSparesKeysThatWereProbablyNotMeant(t *testing.T) {
	t.Parallel()
	cluster := mustertest.Start(t, 1, "--unsafe-no-fsync", "--bcrypt-cost=4")
	r := &syncRig{T: t, endpoint: cluster.Endpoints()[0], client: cluster.Client(), asMuster: true}

	r.put("v", "app/a", "app/b", "app/c")
	r.run(t.Context(), "del app/a app/c", exitArgs, "not two keys", "--range")
	r.ok("del app/a app/c --range", "2\n")

	for _, sibling := range []string{"/shop-admin/1", "/shop0", "/shopping/1"} {
		r.put("v", "/shop", "/shop/1", sibling)
		r.run(t.Context(), "del /shop --prefix", exitArgs, "such as "+sibling, "--literal")
		r.ok("del /shop --prefix --literal", "3\n")
	}
	for _, keys := range [][]string{{"/shop", "/shop/1"}, {"/shop1", "/shop2/1"}} {
		r.put("v", keys...)
		r.ok("del /shop --prefix", "2\n")
	}

	r.put("v", "/shop/1", "/shopping/1")
	r.asMuster = false
	r.ok("del /shop --prefix", "2\n")

	r.put("v", "/shop/1")
	for _, args := range []string{
		"user add root:pw", "user grant-role root root", "user add ann:pw", "role add ann", "user grant-role ann ann",
		"role grant-permission ann write /shop --prefix", "auth enable",
	} {
		r.ok(args)
	}
	r.asMuster = true
	r.ok("del /shop --prefix --user ann:pw", "1\n")
}
