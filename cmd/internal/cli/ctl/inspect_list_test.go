package ctl

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestListsFollowEveryPage(t *testing.T) {
	slot.Parallel(t)
	// The names are "a", and "b" followed by an escape character.
	endpoint := serveHTTP(t, func(w http.ResponseWriter, q *http.Request) {
		entry, next := `{"name": "Yhs="}`, ""
		if q.FormValue("from") != "b\x1b" {
			next = "Yhs="
			entry = `{"name": "YQ==", "kind": "election", "holder_count": 1, "waiter_count": 2, "ready": 3,
				"waiting_seconds": 61.5, "holders": [{"item": "i", "lease": "7f", "by": {"user": "ann"}}],
				"messages": 4, "bytes": 5, "last": 9,
				"cursors": [{"name": "eQ==", "lag": 6}, {"name": "eA==", "lag": 1}]}`
		}
		fmt.Fprintf(w, `{%q: [%s], "next": %q}`, strings.TrimPrefix(q.URL.Path, "/v1/inspect/"), entry, next)
	})
	for args, want := range map[string]string{
		"queue list":             "a, 3, 0, 0, 0, 0, 1m1s\nb\\x1b, 0, 0, 0, 0, 0, -\n",
		"queue list -w fields":   "\"Item\" : \"i\"\n\"Lease\" : \"7f\"\n",
		"topic list":             "a, 4, 5 B, 9, y, 6\nb\\x1b, 0, 0 B, 0, -, -\n",
		"topic list -w json":     `{"topics":[{"name":"a","messages":4,`,
		"explain lock":           "a, election, 1, 2, ann, 7f\nb\\x1b, ",
		"explain lock -w table":  "FIRST HOLDER",
		"explain lock --rev 3":   "--rev needs the name of a lock",
		"queue list a b":         "at most one argument",
		"topic trim a":           "needs --keep",
		"topic trim a --keep -1": "needs --keep",
	} {
		r := start(t, endpoint, strings.NewReader(""), strings.Fields(args)...)
		r.wait()
		if got := r.out.String() + r.err.String(); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q in it", args, got, want)
		}
	}
}
