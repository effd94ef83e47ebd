package member

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// folderAnswer has the fields of the folder routes' responses that the tests read.
type folderAnswer struct {
	keysync.Preview
	To, Remaining    int64
	Reverse          int64 `json:"reverse_revision"`
	Until            int64 `json:"reverse_until"`
	Kind             string
	Stopped, Refusal struct{ Kind, Error string }
	body             string
	header           http.Header
}

// folder calls a route below /v1/console/ as a user, and checks the status.
func (w *testMember) folder(want int, user, target, body string) (a folderAnswer) {
	w.Helper()
	method := http.MethodPost
	if strings.HasPrefix(target, "export") {
		method = http.MethodGet
	}
	q, err := http.NewRequestWithContext(w.Context(), method, w.url+"/v1/console/"+target, strings.NewReader(body))
	if err != nil {
		w.Fatal(err)
	}
	q.Header.Set("Authorization", w.tokens[user])
	q.Header.Set("Expect", "100-continue") // so that a refused upload is not sent
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		w.Fatal(err)
	}
	defer r.Body.Close()
	data, err := io.ReadAll(r.Body)
	if err == nil && r.Header.Get("Content-Type") == "application/json" {
		err = json.Unmarshal(data, &a)
	}
	if err != nil || r.StatusCode != want {
		w.Fatalf("%s: got %s, %.500s and the error %v, want %d", target, r.Status, data, err, want)
	}
	a.body, a.header = string(data), r.Header
	return a
}

func (w *testMember) putKey(key, value string, options ...clientv3.OpOption) int64 {
	w.Helper()
	r, err := w.client.Put(w.Context(), key, value, options...)
	if err != nil {
		w.Fatal(err)
	}
	return r.Header.Revision
}

func (w *testMember) expectKeys(prefix, want string) {
	w.Helper()
	r, err := w.client.Get(w.Context(), prefix, clientv3.WithPrefix())
	if err != nil {
		w.Fatal(err)
	}
	var got []string
	for _, kv := range r.Kvs {
		got = append(got, fmt.Sprintf("%s=%s", kv.Key[len(prefix):], kv.Value))
	}
	if strings.Join(got, " ") != want {
		w.Fatalf("%s holds %q, want %q", prefix, got, want)
	}
}

// exportOf returns a file with n keys under /app/.
func exportOf(n int) string {
	var b strings.Builder
	b.WriteString("muster-export 1\nprefix \"/app/\"\n")
	for i := range n {
		fmt.Fprintf(&b, "\"/app/%05d\" = \"v\"\n", i)
	}
	return b.String() + "end\n"
}

func TestFolderUndoAppliesOnlyWhatWasPreviewedAndCanBeReversed(t *testing.T) {
	slot.Parallel(t)
	w, _ := startTestMember(t)
	w.putKey("/app/a", "1")
	before := w.putKey("/app/b", "2")
	if _, err := w.client.Delete(t.Context(), "/app/", clientv3.WithPrefix()); err != nil {
		t.Fatal(err)
	}
	undo := func(to int64) (p folderAnswer, apply string) {
		p = w.folder(200, "", fmt.Sprint("undo/preview?prefix=/app/&to=", to), "")
		return p, fmt.Sprintf("undo?prefix=/app/&to=%d&rev=%d", p.To, p.Revision)
	}
	p, apply := undo(before)
	if p.Counts != (keysync.Counts{Created: 2}) || !strings.Contains(p.body, `{"op":"+","text":"1`) {
		t.Fatal(p.body)
	}
	w.expectKeys("/app/", "")

	w.putKey("/app/b", "theirs")
	if a := w.folder(200, "", apply, ""); a.Stopped.Kind != "folder.conflict" || !strings.Contains(a.Stopped.Error, "/app/b") || a.Reverse != 0 {
		t.Fatal(a.body)
	}
	w.expectKeys("/app/", "b=theirs")

	_, apply = undo(before)
	w.putKey("/app/later", "kept")
	a := w.folder(200, "", apply, "")
	w.expectKeys("/app/", "a=1 b=2 later=kept")
	w.putKey("/app/later", "changed")
	span := fmt.Sprintf("prefix=/app/&to=%d&until=%d", a.Reverse, a.Until)
	apply = fmt.Sprintf("undo?%s&rev=%d", span, w.folder(200, "", "undo/preview?"+span, "").Revision)
	w.folder(200, "", apply, "")
	w.expectKeys("/app/", "b=theirs later=changed")

	if p := w.folder(200, "", "undo/preview?prefix=/app/&to=1ms", ""); p.To < before || !strings.Contains(p.body, `"time":`) {
		t.Errorf("an age: %s", p.body)
	}
	if _, err := w.client.Compact(t.Context(), w.putKey("other", "")); err != nil {
		t.Fatal(err)
	}
	if a := w.folder(410, "", apply, ""); a.Kind != "folder.compacted" {
		t.Error(a.body)
	}
}

func TestFolderImportReportsAPartialRun(t *testing.T) {
	slot.Parallel(t)
	w, _ := startTestMember(t)
	const keys = 10_000 // more than fit in one transaction
	file := exportOf(keys)
	p := w.folder(200, "", "import/preview?prefix=/app/", file)
	if p.Atomic || len(p.Changes) != 50 || p.Omitted != keys-50 {
		t.Fatalf("%.300s", p.body)
	}
	w.putKey("/app/09999", "theirs")
	a := w.folder(200, "", fmt.Sprint("import?prefix=/app/&rev=", p.Revision), file)
	if a.Stopped.Kind != "folder.conflict" || a.Created == 0 || a.Created+int(a.Remaining) != keys {
		t.Fatal(a.body)
	}
	if p := w.folder(200, "", fmt.Sprint("undo/preview?prefix=/app/&to=", a.Reverse), ""); p.Counts != (keysync.Counts{Deleted: a.Created}) {
		t.Errorf("the reversal has %+v, want %d deletions", p.Counts, a.Created)
	}
}

func TestFolderImportStaysInsideItsFolder(t *testing.T) {
	slot.Parallel(t)
	w, _ := startTestMember(t)
	lease, err := w.client.Grant(t.Context(), 600)
	if err != nil {
		t.Fatal(err)
	}
	past := w.putKey("/app/a", "\xff\n")
	w.putKey("/app/held", "", clientv3.WithLease(lease.ID))
	w.putKey("/copy/extra", "x")
	file := w.folder(200, "", "export?prefix=/app/", "")
	if got := file.header.Get("Muster-Exported-Keys") + " " + file.header.Get("Muster-Skipped-Keys"); got != "1 1" {
		t.Errorf("exported and skipped keys: %s", got)
	}
	if a := w.folder(400, "", "import/preview?prefix=/copy/", file.body); a.Kind != "folder.outside" {
		t.Error(a.body)
	}
	apply := func(query, file string) {
		p := w.folder(200, "", "import/preview?"+query, file)
		w.folder(200, "", fmt.Sprintf("import?%s&rev=%d", query, p.Revision), file)
	}
	apply("prefix=/copy/&move=true", file.body)
	w.expectKeys("/copy/", "a=\xff\n extra=x")
	apply("prefix=/copy/&move=true&prune=true", `[{"key": "web/port", "flags": 0, "value": "ODA="}]`)
	w.expectKeys("/copy/", "web/port=80")
	sub := w.folder(200, "", "export?prefix=/copy/web/", "").body
	w.putKey("/copy/web/stale", "x")
	w.putKey("/copy/sibling", "x")
	apply("prefix=/copy/&prune=true", sub)
	w.expectKeys("/copy/", "sibling=x web/port=80")
	w.putKey("c/web/stale", "x")
	w.putKey("c/sibling", "x")
	apply("prefix=c/&prune=true", `[{"key": "c/web/port", "flags": 0, "value": "ODA="}]`)
	w.expectKeys("c/", "sibling=x web/port=80")
	w.expectKeys("/app/", "a=\xff\n held=")
	if old := w.folder(200, "", fmt.Sprint("export?prefix=/copy/&rev=", past), ""); old.header.Get("Muster-Exported-Keys") != "0" {
		t.Errorf("an export of the past: %s", old.body)
	}
}

func TestFolderImportRefusesToPruneWhatTheFileNeverCovered(t *testing.T) {
	slot.Parallel(t)
	w, _ := startTestMember(t)
	w.putKey("/app/shop/limit", "1")
	w.putKey("/app/shopping/cart", "full")
	for kind, file := range map[string]string{
		"folder.prune_empty":    "muster-export 1\nprefix \"/app/\"\nend\n",
		"folder.prune_siblings": "muster-export 1\nprefix \"/app/shop\"\n\"/app/shop/limit\" = \"2\"\nend\n",
	} {
		p := w.folder(200, "", "import/preview?prefix=/app/&prune=true", file)
		a := w.folder(409, "", fmt.Sprint("import?prefix=/app/&prune=true&rev=", p.Revision), file)
		if p.Refusal.Kind != kind || a.Kind != kind {
			t.Errorf("got %s and %s, want %s", p.body, a.body, kind)
		}
	}
	w.expectKeys("/app/", "shop/limit=1 shopping/cart=full")
}

func TestFolderRoutesRunAsTheCaller(t *testing.T) {
	slot.Parallel(t)
	w, _ := startTestMember(t)
	w.putKey("/app/k", "v")
	w.putKey("/bank/k", "hidden")
	for _, err := range []error{
		errorOf(w.client.RoleAdd(t.Context(), "reader")),
		errorOf(w.client.RoleGrantPermission(t.Context(), "reader", "/app/", "/app0", clientv3.PermissionType(clientv3.PermRead))),
		errorOf(w.client.UserAdd(t.Context(), "rita", "secret")),
		errorOf(w.client.UserGrantRole(t.Context(), "rita", "reader")),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	w.enableAuth()
	w.tokens["rita"] = w.send(200, "", "POST", "/v3/auth/authenticate", `{"name": "rita", "password": "secret"}`).Token

	// alice may read only a part of the folder "/".
	for _, target := range []string{"export?prefix=/", "undo/preview?prefix=/&to=1", "import/preview?prefix=/&prune=true"} {
		if a := w.folder(403, "alice", target, "[]"); strings.Contains(a.body, "bank") {
			t.Errorf("%s: %s", target, a.body)
		}
	}
	p := w.folder(200, "rita", "undo/preview?prefix=/app/&to=1", "")
	if p.Refusal.Kind != "folder.refused" {
		t.Error(p.body)
	}
	apply := fmt.Sprint("undo?prefix=/app/&to=1&rev=", p.Revision)
	w.folder(403, "rita", apply, "")
	if a := w.folder(200, "alice", apply, ""); a.Deleted != 1 {
		t.Fatal(a.body)
	}
	w.tokens["read-only"] = w.send(200, "", "POST", "/v1/inspect/login", `{"name": "alice", "password": "secret"}`).Token
	w.folder(200, "read-only", "export?prefix=/app/", "")
	w.folder(403, "read-only", "export?prefix=/bank/", "")
}

func errorOf(_ any, err error) error { return err }

func TestFolderRoutesRefuseBadAndLargeInput(t *testing.T) {
	slot.Parallel(t)
	w, _ := startTestMember(t)
	megabyte := strings.Repeat("x", 1<<20)
	for i := range 13 {
		w.putKey(fmt.Sprint("/big/", i), megabyte)
	}
	for _, c := range []struct {
		status             int
		target, body, want string
	}{
		{400, "export", "", "prefix is invalid"},
		{400, "export?prefix=/app", "", "ends in a slash"},
		{400, "export?prefix=/app/&prune=true", "", "this route takes prefix, rev"},
		{400, "export?prefix=/app/&rev=99", "", "does not exist yet"},
		{400, "undo/preview?prefix=/app/&to=soon", "", "neither a revision nor a time"},
		{410, "undo/preview?prefix=/app/&to=30d", "", "before the cluster was created"},
		{400, "undo/preview?prefix=/app/&to=3&until=2", "", "until is invalid"},
		{400, "undo/preview?prefix=/app/&to=3&until=99", "", "until is invalid"},
		{400, "undo?prefix=/app/&to=1", "", "rev is invalid"},
		{400, "undo?prefix=/app/&to=1ms&rev=2", "", "to is invalid"},
		{400, "import?prefix=/app/&rev=2", strings.TrimSuffix(exportOf(2), "end\n"), "incomplete"},
		{413, "import/preview?prefix=/app/", strings.Repeat(megabyte, 5), "muster ctl import"},
		{413, "import/preview?prefix=/app/", exportOf(50_001), "muster ctl import"},
		{413, "export?prefix=/big/", "", "muster ctl export"},
		{413, "undo/preview?prefix=/big/&to=1", "", "muster ctl undo"},
	} {
		if a := w.folder(c.status, "", c.target, c.body); !strings.Contains(a.body, c.want) {
			t.Errorf("%s: got %s, want %q", c.target, a.body, c.want)
		}
	}
	if got := w.browse("POST", "/v1/console/undo?prefix=/big/&to=1&rev=2", "", "Sec-Fetch-Site", "cross-site"); got != http.StatusForbidden {
		t.Errorf("a request from another site: got %d", got)
	}
	w.expectKeys("/app/", "")

	// A folder over the limit of keys is refused even if little would change.
	full := w.folder(200, "", "import?prefix=/app/&rev=2", exportOf(50_000))
	if a := w.folder(413, "", fmt.Sprint("undo/preview?prefix=/app/&to=", w.putKey("/app/more", "")-1), ""); a.Kind != "folder.too_large" || full.Created != 50_000 {
		t.Error(a.body, full.body)
	}
}
