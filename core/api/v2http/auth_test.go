package v2http_test

import (
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/testutil/must"
)

func TestUsersAccessOnlyPermittedPaths(t *testing.T) {
	t.Parallel()
	m := start(t)
	users := pb.NewAuthClient(m.conn)
	m.put(t, "/pub/x", "1")
	m.put(t, "/one", "1")
	grant := func(kind authpb.Permission_Type, key, end string) {
		t.Helper()
		p := &authpb.Permission{PermType: kind, Key: []byte(key), RangeEnd: []byte(end)}
		must.Have(users.RoleGrantPermission(t.Context(), &pb.AuthRoleGrantPermissionRequest{Name: "r", Perm: p}))(t)
	}
	must.Have(users.RoleAdd(t.Context(), &pb.AuthRoleAddRequest{Name: "r"}))(t)
	grant(authpb.Permission_READ, "/pub/", "/pub0")
	grant(authpb.Permission_READWRITE, "/pub/w/", "/pub/w0")
	grant(authpb.Permission_READWRITE, "/one", "")
	for _, key := range []string{"/dir", "/lone/key", "/pub/x/below"} {
		grant(authpb.Permission_READWRITE, key, "")
	}
	m.put(t, "/dir/secret", "1")
	m.put(t, "/dir", "hidden by the directory")
	must.Have(users.RoleAdd(t.Context(), &pb.AuthRoleAddRequest{Name: "root"}))(t)
	for name, role := range map[string]string{"root": "root", "alice": "r"} {
		must.Have(users.UserAdd(t.Context(), &pb.AuthUserAddRequest{Name: name, Password: name + "pw"}))(t)
		must.Have(users.UserGrantRole(t.Context(), &pb.AuthUserGrantRoleRequest{User: name, Role: role}))(t)
	}
	must.Have(users.AuthEnable(t.Context(), &pb.AuthEnableRequest{}))(t)

	for _, tt := range []struct {
		who, method, path string
		status            int
	}{
		{"", "GET", "/pub/x", 401},
		{"", "PUT", "/pub/x?value=2", 401},
		{"alice:wrong", "GET", "/pub/x", 401},
		{"nobody:pw", "GET", "/pub/x", 401},
		{"alice:alicepw", "GET", "/pub/x", 200},
		{"alice:alicepw", "PUT", "/pub/x?value=2", 401},
		{"alice:alicepw", "PUT", "/pub/w/x?value=2", 201},
		{"alice:alicepw", "PUT", "/pub/w/x?value=3&prevValue=2", 200},
		{"alice:alicepw", "PUT", "/pub/w/x?value=3&prevValue=2", 412},
		{"alice:alicepw", "PUT", "/pub/w/t?dir=true&ttl=100", 201},
		{"alice:alicepw", "DELETE", "/pub/w/t?dir=true", 200},
		{"alice:alicepw", "GET", "/pub/w?recursive=true", 200},
		// As in etcd, the permission /pub/* does not cover /pub itself.
		{"alice:alicepw", "GET", "/pub?recursive=true", 401},
		{"alice:alicepw", "GET", "/?recursive=true", 401},
		{"alice:alicepw", "DELETE", "/pub/x", 401},
		{"alice:alicepw", "GET", "/one", 200},
		{"alice:alicepw", "PUT", "/one?value=2", 200},
		{"alice:alicepw", "PUT", "/one/two?value=2", 401},
		{"alice:alicepw", "GET", "/one?wait=true&waitIndex=2", 200},
		{"alice:alicepw", "GET", "/pub/x?wait=true&waitIndex=2", 200},
		{"alice:alicepw", "GET", "/?wait=true&recursive=true", 401},
		{"alice:alicepw", "GET", "/one?wait=true&recursive=true&waitIndex=2", 401},
		{"alice:alicepw", "GET", "/dir/secret?wait=true&waitIndex=2", 401},
		{"alice:alicepw", "GET", "/dir", 401},
		{"alice:alicepw", "GET", "/dir/secret", 401},
		{"alice:alicepw", "GET", "/dir/missing", 401},
		{"alice:alicepw", "PUT", "/dir/secret?prevValue=2", 401},
		{"alice:alicepw", "PUT", "/dir?value=1", 403},
		{"alice:alicepw", "DELETE", "/dir?recursive=true", 401},
		{"alice:alicepw", "PUT", "/pub/x/below?value=1", 400},
		{"alice:alicepw", "GET", "/lone/key", 404},
		{"alice:alicepw", "PUT", "/lone/key?prevExist=false&value=1&ttl=100", 201},
		{"alice:alicepw", "PUT", "/lone/key?prevExist=false", 412},
		{"alice:alicepw", "DELETE", "/lone/key?prevValue=1", 200},
		{"root:rootpw", "GET", "/?recursive=true", 200},
		{"root:rootpw", "PUT", "/anything?value=1", 201},
	} {
		x := exchange{Method: tt.method, Path: "/v2/keys" + tt.path}
		if tt.who != "" {
			x.Authorization = "Basic " + base64.StdEncoding.EncodeToString([]byte(tt.who))
		}
		a := m.do(t, x)
		a.read()
		if a.status != tt.status {
			t.Errorf("%q %s %s: %d %s, want %d", tt.who, tt.method, tt.path, a.status, a.body.String(), tt.status)
		}
	}
}

const maxChanges = 1000 // the limit on changes per request

// v2 and v3 share users and roles. The v2 API shows and preserves permissions that only v3 can
// express.
func TestV2AndV3ShareUsersAndRoles(t *testing.T) {
	t.Parallel()
	m := start(t)
	users := pb.NewAuthClient(m.conn)
	ask := func(method, path, body string) string {
		a := m.do(t, exchange{Method: method, Path: "/v2/auth/" + path, Form: &body, Type: "application/json"})
		a.read()
		return strings.TrimSpace(fmt.Sprint(a.status, " ", a.body.String()))
	}
	expect := func(want, method, path, body string) {
		t.Helper()
		if got := ask(method, path, body); got != want {
			t.Errorf("%s %s %s\n got %s\nwant %s", method, path, body, got, want)
		}
	}
	expect(`201 {"role":"r","permissions":{"kv":{"read":["*","/a","/b*"],"write":["/a"]}}}`,
		"PUT", "roles/r", `{"role":"r","permissions":{"kv":{"read":["/a","/b*","*"],"write":["/a"]}}}`)
	for _, p := range []*authpb.Permission{
		{PermType: authpb.Permission_WRITE, Key: []byte("k"), RangeEnd: []byte("x")},
		{PermType: authpb.Permission_READWRITE, Key: []byte("plain")},
	} {
		if _, err := users.RoleGrantPermission(t.Context(), &pb.AuthRoleGrantPermissionRequest{Name: "r", Perm: p}); err != nil {
			t.Fatal(err)
		}
	}
	expect(`200 {"role":"r","permissions":{"kv":{"read":["*","/b*","/c","plain"],"write":["/a","[k,x)","plain"]}}}`,
		"PUT", "roles/r", `{"role":"r","grant":{"kv":{"read":["/c"]}},"revoke":{"kv":{"read":["/a"]}}}`)
	got, err := users.RoleGet(t.Context(), &pb.AuthRoleGetRequest{Role: "r"})
	if err != nil {
		t.Fatal(err)
	}
	var perms []string
	for _, p := range got.Perm {
		perms = append(perms, fmt.Sprintf("%s %q %q", p.PermType, p.Key, p.RangeEnd))
	}
	want := []string{`READ "\x00" "\x00"`, `WRITE "/a" ""`, `READ "/b" "/c"`, `READ "/c" ""`, `WRITE "k" "x"`, `READWRITE "plain" ""`}
	if !slices.Equal(perms, want) {
		t.Errorf("v3 has %q, want %q", perms, want)
	}
	expect(`400 {"message":"auth: No key can match \"x*\": a path must begin with a slash, or be * for all keys"}`,
		"PUT", "roles/r", `{"role":"r","grant":{"kv":{"read":["x*"]}}}`)

	many := strings.Repeat(`"/c",`, maxChanges) + `"/c"`
	expect(`400 {"message":"auth: A request may name at most 1000 roles or permissions: split it into several requests"}`, "PUT", "roles/r", `{"role":"r","grant":{"kv":{"read":[`+many+`]}}}`)
	expect(`400 {"message":"auth: A request may name at most 1000 roles or permissions: split it into several requests"}`, "PUT", "users/u", `{"user":"u","password":"p","roles":[`+many+`]}`)
	expect(`404 {"message":"auth: Role none does not exist."}`, "PUT", "users/u", `{"user":"u","password":"p","roles":["none"]}`)
	expect(`404 {"message":"auth: User u does not exist."}`, "GET", "users/u", "")
	expect(`201 {"user":"u","roles":["r"]}`, "PUT", "users/u", `{"user":"u","password":"p","roles":["r"]}`)
	expect(`201 {"user":"root","roles":["root"]}`, "PUT", "users/root", `{"user":"root","password":"p"}`)
	expect("200", "PUT", "enable", "")
	// There is no guest access, and revoking the guest role's permissions is harmless.
	m.user = "root:p"
	expect(`200 {"role":"guest","permissions":{"kv":{"read":[],"write":[]}}}`, "GET", "roles/guest", "")
	expect(`200 {"role":"guest","permissions":{"kv":{"read":[],"write":[]}}}`,
		"PUT", "roles/guest", `{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}`)
	if got := ask("PUT", "roles/guest", `{"role":"guest","grant":{"kv":{"read":["/*"]}}}`); !strings.HasPrefix(got, "403 ") || !strings.Contains(got, "does not support guest access") {
		t.Errorf("granted to guests: %s", got)
	}
	m.user = "u:p"
	if got := ask("GET", "roles/root", ""); !strings.HasPrefix(got, "401 ") {
		t.Errorf("a user without the root role is shown it: %s", got)
	}
	for _, path := range []string{"enable", "users/u", "users/new", "roles/r", "roles/new"} {
		name := path[strings.Index(path, "/")+1:]
		body := fmt.Sprintf(`{"user":%q,"role":%[1]q,"password":"x","revoke":null}`, name)
		if got := ask("PUT", path, body); !strings.HasPrefix(got, "401 ") {
			t.Errorf("%s is changed by a user without the root role: %s", path, got)
		}
	}
}
