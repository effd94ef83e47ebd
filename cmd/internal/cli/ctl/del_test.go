package ctl

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestDelSparesMustersOwnKeys(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1, "--unsafe-no-fsync", "--bcrypt-cost=4")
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
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1, "--unsafe-no-fsync", "--bcrypt-cost=4")
	r := &syncRig{T: t, endpoint: cluster.Endpoints()[0], client: cluster.Client(), asMuster: true}

	for _, c := range []struct{ keys, args, refusal, flag, deleted string }{
		{"app/a app/b app/c", "app/a app/c", "not two keys", "--range", "2"},
		{"/shop /shop/1 /shop-admin", "/shop --prefix", "such as /shop-admin", "--literal", "3"},
		{"/shop/1 /shop0", "/shop --prefix", "such as /shop0", "--literal", "2"},
		{"/shopping/1", "/shop --prefix", "such as /shopping/1", "--literal", "1"},
		{"/shop /shop/1", "/shop --prefix", "", "", "2"},
		{"/shop /shop1 /shop2", "/shop --prefix", "", "", "3"},
		{"/shop-1/a /shop-2/a", "/shop- --prefix", "", "", "2"},
	} {
		for _, inTxn := range []bool{false, true} {
			command := func(args string) string {
				r.input = "\ndel " + args + "\n\n\n"
				if inTxn {
					return "txn"
				}
				return "del " + args
			}
			r.put("v", strings.Fields(c.keys)...)
			if c.refusal != "" {
				r.run(t.Context(), command(c.args), exitArgs, c.refusal, c.flag)
			}
			r.ok(command(c.args+" "+c.flag), c.deleted+"\n")
		}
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
