package v2http_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/testutil/must"
)

// withoutPasswords removes the password from a request and appends the password to *sent. This
// avoids hashing it, which is slow.
func withoutPasswords(request any, sent *[]string) {
	switch r := request.(type) {
	case *pb.AuthUserAddRequest:
		*sent, r.Password = append(*sent, r.Name+":"+r.Password), ""
	case *pb.AuthUserChangePasswordRequest:
		*sent, r.Password = append(*sent, r.Name+":"+r.Password), ""
	}
}

func TestRoleChangeIsStoredUnlessRejected(t *testing.T) {
	withScript(t, func(s *scripted) {
		s.play(`
			PUT auth/roles/r {"role":"r","permissions":{"kv":{"read":["x"]}}} => 400 …
			PUT auth/roles/r {"role":"r","revoke":{"kv":{"read":["/a"]}}} => 404 …
			PUT auth/roles/r {"role":"q"} => 400 …does not match…
			PUT auth/roles/r { => 400 …Invalid JSON…
			PUT auth/roles/r {"role":"r","permissions":{"kv":{"read":["/a","/a*","/b*"],"write":["/a","/c"]}}} => 201 …
			PUT auth/roles/r {"role":"r","permissions":{"kv":{"read":["/x"]}}} => 409 …
			PUT auth/roles/r {"role":"r","permissions":{"kv":{"write":["/x"]}},"revoke":{"kv":{"read":["/a"]}}} => 400 …both…
			PUT auth/roles/r {"role":"r","grant":{"kv":{"write":["/x","/a"]}}} => 409 …duplicate write permission /a}
			PUT auth/roles/r {"role":"r","grant":{"kv":{"read":["/x"]}},"revoke":{"kv":{"read":["x"]}}} => 400 …No key…
			PUT auth/roles/r {"role":"r","grant":{"kv":{"read":["/x"]}},"revoke":{"kv":{"read":["/x","/c"]}}} => 400 …not updated…
			GET auth/roles/r => 200 …{read:[/a,/a*,/b*],write:[/a,/c]}}}
			PUT auth/roles/r {"role":"r","revoke":{"kv":{"write":["/a"]}}} => 200 …{read:[/a,/a*,/b*],write:[/c]}}}
			PUT auth/roles/r {"role":"r","grant":{"kv":{"read":["/c"]}},"revoke":{"kv":{"read":["/a*"]}}} => 200 …{read:[/a,/b*,/c],write:[/c]}}}
			GET auth/roles/r => 200 …{read:[/a,/b*,/c],write:[/c]}}}
			PUT auth/roles/root {"role":"root"} => 403 …
			PUT auth/roles/guest {"role":"guest"} => 403 …
			GET auth/roles/r/x => 400 …Invalid path…
			GET auth/enable/x => 404 …
			DELETE auth/roles => 405 …
			DELETE auth/users => 405 …
			DELETE auth/roles/r => 200
			PUT auth/roles/z {"role":"z"} => 201 …`)
		must.Have(pb.NewAuthClient(s).RoleAdd(s.Context(), &pb.AuthRoleAddRequest{Name: "root"}))(s)
		s.play(`
			DELETE auth/roles/root => 403 …
			GET auth/roles => 200 {roles:[{role:root,permissions:{kv:{read:[/*],write:[/*]}}},{role:z,permissions:{kv:{read:[],write:[]}}}]}`)
	})
}

func TestUserChangeIsStoredUnlessRejected(t *testing.T) {
	withScript(t, func(s *scripted) {
		var passwords []string
		s.before = func(r any) error { withoutPasswords(r, &passwords); return nil }
		s.play(`
			PUT auth/roles/a {"role":"a"} => 201 …
			PUT auth/roles/z {"role":"z"} => 201 …
			PUT auth/users/root {"user":"root","password":"1","roles":["z"]} => 201 {user:root,roles:[root,z]}
			DELETE auth/users/root => 200
			PUT auth/users/root {"user":"root","password":"1","roles":["root"]} => 201 {user:root,roles:[root]}
			PUT auth/users/u {"user":"u","password":"x","grant":["a"]} => 404 …
			PUT auth/users/u {"user":"u","password":"x","revoke":["a"]} => 404 …
			PUT auth/users/u {"user":"u","password":"x","roles":["a","guest"]} => 403 …
			PUT auth/users/u {"user":"u","password":"2","roles":["z","root","z"]} => 201 {user:u,roles:[root,z]}
			PUT auth/users/u {"user":"u","password":"x","roles":["a"]} => 409 …already exists…
			PUT auth/users/u {"user":"u","roles":["a"],"revoke":["z"]} => 400 …both…
			PUT auth/users/u {"user":"u","password":"x","grant":["a","z"]} => 409 …duplicate role z…
			PUT auth/users/u {"user":"u","password":"x","grant":["a","none"]} => 404 …
			PUT auth/users/u {"user":"u","revoke":["a"]} => 400 …not updated…
			PUT auth/users/u {"user":"u","password":"3","grant":["a","a"],"revoke":["none","root","root"]} => 200 {user:u,roles:[a,z]}
			GET auth/users/u => 200 {user:u,roles:[{role:a,permissions:{kv:{read:[],write:[]}}},{role:z,…
			PUT auth/users/u {"user":"u","revoke":["a","z"]} => 200 {user:u,roles:[]}
			GET auth/users/u => 200 {user:u,roles:null}`)
		if got := fmt.Sprint(passwords); got != "[root:1 root:1 u:2 u:3]" {
			s.Errorf("the passwords that were set: %s", got)
		}
	})
}

func TestEachListOfARequestCountsTowardsTheLimit(t *testing.T) {
	withScript(t, func(s *scripted) {
		for n, want := range map[int]string{maxChanges: "400 …both…", maxChanges + 1: "400 …split it into several requests}"} {
			rest := strings.Repeat(`"/a",`, n-3) + `"/a"`
			s.play(`PUT auth/users/u {"user":"u","roles":["a"],"grant":["a"],"revoke":[` + rest + `]} => ` + want)
			s.play(`PUT auth/roles/r {"role":"r","permissions":{"kv":{"read":["/a"]}},"grant":{"kv":{"read":["/a"]}},"revoke":{"kv":{"write":[` + rest + `]}}} => ` + want)
		}
	})
}

func TestARequestAboutUsersStopsAtTheFirstCallThatFails(t *testing.T) {
	withScript(t, func(s *scripted) {
		for _, request := range []string{
			`PUT auth/roles/new {"role":"new","permissions":{"kv":{"read":["/a","/b"]}}}`,
			`PUT auth/roles/r {"role":"r","grant":{"kv":{"read":["/b"]}},"revoke":{"kv":{"read":["/a"]}}}`,
			`PUT auth/users/new {"user":"new","password":"p","roles":["r","root"]}`,
			`PUT auth/users/u {"user":"u","password":"p","grant":["q"],"revoke":["r","root"]}`,
			"GET auth/users", "GET auth/users/u", "GET auth/roles", "GET auth/roles/guest", "DELETE auth/users/u", "DELETE auth/roles/r",
			"GET auth/enable", "PUT auth/enable", "DELETE auth/enable",
		} {
			for failing, calls := 1, 1; calls >= failing-1; failing++ {
				s.before = func(r any) error { withoutPasswords(r, new([]string)); return nil }
				s.play(`
					DELETE auth/users/new => …
					DELETE auth/roles/new => …
					DELETE auth/users/u => …
					DELETE auth/roles/r => …
					PUT auth/roles/q {"role":"q"} => …
					PUT auth/roles/r {"role":"r","permissions":{"kv":{"read":["/a"]}}} => 201 …
					PUT auth/users/u {"user":"u","password":"p","roles":["r","root"]} => 201 …`)
				calls = 0
				s.before = func(r any) error {
					withoutPasswords(r, new([]string))
					if calls++; calls == failing {
						return rpctypes.ErrGRPCNoLeader
					}
					return nil
				}
				if got := s.ask(request); calls > failing || (got == "500 {message:etcdserver: no leader}") != (calls == failing) {
					s.Errorf("%s, call %d of %d fails: %s", request, failing, calls, got)
				}
			}
		}
	})
}

func TestOnlyAuthErrorsReportInsufficientCredentials(t *testing.T) {
	withScript(t, func(s *scripted) {
		for _, path := range []string{"keys/a", "auth/users"} {
			for err, want := range map[error]string{
				rpctypes.ErrGRPCPermissionDenied: "401", rpctypes.ErrGRPCInvalidAuthToken: "401", rpctypes.ErrGRPCUserEmpty: "401", rpctypes.ErrGRPCTimeout: "500",
			} {
				s.before = func(any) error { return err }
				s.play("GET " + path + " => " + want + " …")
			}
			for code, want := range map[int]int{401: 401, 403: 401, 503: 503} {
				w, q := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/v2/"+path, nil)
				h, _ := s.mux.Handler(q)
				h.(access.Refuser).Refuse(w, q, code, errors.New("refused"))
				if w.Code != want {
					s.Errorf("%s: the router's status %d became %d", path, code, w.Code)
				}
			}
		}
	})
}

func TestSwapIsAtomicWithSingleKeyPermission(t *testing.T) {
	withScript(t, func(s *scripted) {
		s.play("PUT keys/d/a?value=1 => 201 …")
		overtaken := false
		s.before = func(r any) error {
			txn, ok := r.(*pb.TxnRequest)
			switch {
			case !ok:
			case machine.ReadOnly(txn), len(txn.Failure) > 0:
				return rpctypes.ErrGRPCPermissionDenied
			case !overtaken:
				overtaken = true
				must.Have(s.kv().Put(s.Context(), &pb.PutRequest{Key: []byte("/d/a"), Value: []byte("2")}))(s)
			}
			return nil
		}
		s.play("PUT keys/d/a?prevValue=1&value=3 => 412 …[1 != 2]…")
	})
}
