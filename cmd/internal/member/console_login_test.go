package member

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/cmd/internal/console"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// loginAnswer has the fields of the responses that the tests read.
type loginAnswer struct {
	Code, User, Token, Error string
	ReadOnly                 bool `json:"read_only"`
}

// send makes a request with a token or, if as contains a colon, with a name and a password.
func (w *testMember) send(want int, as, method, path, body string) (a loginAnswer) {
	w.Helper()
	q, err := http.NewRequestWithContext(w.Context(), method, w.url+path, strings.NewReader(body))
	if err != nil {
		w.Fatal(err)
	}
	if name, password, basic := strings.Cut(as, ":"); basic {
		q.SetBasicAuth(name, password)
	} else {
		q.Header.Set("Authorization", as)
	}
	r, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(q)
	if err != nil {
		w.Fatal(err)
	}
	defer r.Body.Close()
	if err := json.NewDecoder(r.Body).Decode(&a); err != nil || r.StatusCode != want {
		w.Fatalf("%s %s: got %s, %+v and the error %v, want %d", method, path, r.Status, a, err, want)
	}
	return a
}

func TestLoginCodeGivesItsCreatorsLoginOnce(t *testing.T) {
	slot.Parallel(t)
	w, _ := startTestMember(t)
	create := func(want int, as string) string { return w.send(want, as, "POST", console.CodesPath, "").Code }
	redeem := func(want int, code string) string {
		return w.send(want, "", "POST", console.LoginPath, fmt.Sprintf(`{"code": %q}`, code)).Token
	}
	if code := create(http.StatusOK, ""); code != "" {
		t.Errorf("got the code %q although authentication is disabled", code)
	}
	w.enableAuth()

	code, unused := create(http.StatusOK, "alice:secret"), create(http.StatusOK, "alice:secret")
	w.send(http.StatusUnauthorized, code, "GET", "/v1/inspect/keys", "")
	token := redeem(http.StatusOK, code)
	if me := w.send(http.StatusOK, token, "GET", "/v1/inspect/whoami", ""); me.User != "alice" || me.ReadOnly {
		t.Errorf("logged in as %+v", me)
	}
	w.send(http.StatusOK, token, "POST", "/v3/kv/put", `{"key": "L2FwcC9r"}`)
	redeem(http.StatusGone, code)
	redeem(http.StatusGone, "")
	if said := w.send(http.StatusBadRequest, "", "POST", console.LoginPath, `{"`+unused+`": 1}`).Error; strings.Contains(said, unused) {
		t.Errorf("the error quotes the code: %s", said)
	}

	readOnly := w.send(http.StatusOK, "", "POST", "/v1/inspect/login", `{"name": "root", "password": "secret"}`).Token
	for _, as := range []string{"", "alice:wrong", readOnly, relayed.NoToken} {
		create(http.StatusUnauthorized, as)
	}
	create(http.StatusForbidden, token)

	root, err := clientv3.New(clientv3.Config{Endpoints: []string{w.url}, Username: "root", Password: "secret"})
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	if _, err := root.UserChangePassword(t.Context(), "alice", "new"); err != nil {
		t.Fatal(err)
	}
	w.send(http.StatusUnauthorized, token, "GET", "/v1/inspect/keys", "")
	redeem(http.StatusGone, unused)
}

func TestLoginCodesExpireAndAreBounded(t *testing.T) {
	slot.Parallel(t)
	pass := func(name string) *authn.Pass {
		s := auth.Restore(true, 9, []*authpb.User{{Name: []byte(name)}}, nil)
		p, err := authn.NewPass(s, access.Caller{User: name, Revision: s.Revision})
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	var c loginCodes
	now, ann := time.Now(), pass("ann")
	bobs, _ := c.create(pass("bob"), now)
	var anns []string
	for range maxCodesPerUser + 1 {
		code, _ := c.create(ann, now)
		anns = append(anns, code)
	}
	if c.take(anns[0], now) != nil || c.take(anns[1], now.Add(codeLifetime-1)) != ann || c.take(bobs, now) == nil {
		t.Error("a user's codes must displace only that user's oldest")
	}
	created := 0
	for i := range maxCodes {
		if _, ok := c.create(pass(fmt.Sprint("user", i)), now); ok {
			created++
		}
	}
	if want := maxCodes - len(anns[2:]); created != want {
		t.Errorf("created %d more codes, want %d", created, want)
	}
	later := now.Add(codeLifetime)
	if _, ok := c.create(ann, later); !ok || c.take(anns[2], later) != nil {
		t.Error("the codes did not expire")
	}
}
