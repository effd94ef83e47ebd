package ctl

import (
	"encoding/json"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestCopyAndMove(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1, "--unsafe-no-fsync")
	r := &syncRig{T: t, endpoint: cluster.Endpoints()[0], client: cluster.Client(), asMuster: true}
	r.put("v", "/app/1", "/app/2", "/apple")
	r.put("w", "/new/2")

	r.ok("cp /app/1 /new/", "Copied /app/1 to /new/1.\n")
	r.run(t.Context(), "mv --prefix /app/ /new/", exitError, "/new/2 exists", "nothing was changed; add --overwrite")
	r.run(t.Context(), "mv --prefix /app /other", exitArgs, "also matches /apple", "--literal")
	r.run(t.Context(), "mv /app/1", exitArgs, "two arguments")
	r.run(t.Context(), "mv /none /other -w json", exitError, `"error":"the key /none does not exist"`)
	r.expectKeys("/", "/app/1 v /app/2 v /apple v /new/1 v /new/2 w")

	r.ok("mv --prefix /app/ /new/ --overwrite", "Moved 2 keys from /app/ to /new/ (1 overwritten, 1 already there).\n")
	r.ok("mv /apple /pear -w json")
	var got copyResult
	must.Do(t, json.Unmarshal(r.stdout, &got))
	if got.To != "/pear" || got.Created != 1 || got.Transactions != 1 || got.Revision == 0 {
		t.Errorf("the result is %+v", got)
	}
	r.expectKeys("/", "/new/1 v /new/2 v /pear v")
}
