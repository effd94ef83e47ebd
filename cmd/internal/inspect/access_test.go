package inspect

import (
	"encoding/json"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestWhoamiListsTheWritableRanges(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	check := func(caller *member, want string) {
		t.Helper()
		me := get[map[string]json.RawMessage](caller, "whoami")
		if got := string(me["writable"]); got != want || string(me["quorum"]) != "true" {
			t.Errorf("user %q: writable is %s and quorum is %s, want %s and true", caller.user, got, me["quorum"], want)
		}
	}
	check(m, "")
	root, ann := m.enableUsers("/read/")
	check(root, "")
	check(m, "[]")
	check(ann, "[]")
	for caller, want := range map[*member]string{root: "", m: "[]", ann: `[{"key":"L3JlYWQv","end":"L3JlYWQw"}]`} {
		if got := string(get[map[string]json.RawMessage](caller, "whoami")["readable"]); got != want {
			t.Errorf("user %q: readable is %s, want %s", caller.user, got, want)
		}
	}
	for key, end := range map[string]string{"a": "", "b": "c", "x": "\x00"} {
		must.Get(root.RoleGrantPermission(t.Context(), "ann", key, end, clientv3.PermissionType(clientv3.PermWrite)))
	}
	check(ann, `[{"key":"YQ==","end":"YQA="},{"key":"Yg==","end":"Yw=="},{"key":"eA==","end":""}]`)
}
