package consuldiff

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/slot"
)

const (
	// grantedPrefix is the value of $k with ACLs, where it must be the same in each sequence.
	grantedPrefix = "k-"
	rootLogin     = "root:password"
	masterToken   = "00000000-0000-0000-1111-0000000000aa"
)

// A grant is a permission for a key below grantedPrefix, or for all keys that begin with it.
type grant struct {
	key           string
	prefix, write bool
}

// users holds the grants of the users $u0, $u1 and so on.
var users = [][]grant{
	{{key: "a/", prefix: true, write: true}},
	{{key: "a"}, {key: "a/b", prefix: true}, {key: "ab", write: true}},
	{{key: "z", prefix: true}},
	{{key: "a", prefix: true, write: true}},
}

func startConsulWithGrants(t *testing.T) *server {
	t.Helper()
	s := startConsul(t, fmt.Sprintf(`acl { enabled = true, default_policy = "deny", tokens { master = %q, agent = %[1]q } }`, masterToken))
	s.token, s.tokens, s.restart = masterToken, map[string]string{}, func() *server { return startConsulWithGrants(t) }
	s.awaitReady()
	for i, grants := range users {
		name, token := fmt.Sprint("u", i), fmt.Sprintf("00000000-0000-0000-1111-%012d", i+1)
		var rules strings.Builder
		for _, g := range grants {
			kind, policy := map[bool]string{false: "key", true: "key_prefix"}[g.prefix], map[bool]string{false: "read", true: "write"}[g.write]
			fmt.Fprintf(&rules, "%s %q { policy = %q }\n", kind, grantedPrefix+g.key, policy)
		}
		for _, request := range []string{
			"PUT acl/policy " + encode(object{"Name": name, "Rules": rules.String()}),
			"PUT acl/token " + encode(object{"SecretID": token, "Policies": []object{{"Name": name}}}),
		} {
			if r := s.send(request); r.status != http.StatusOK {
				t.Fatalf("%s: %s", request, r.body)
			}
		}
		s.tokens["$"+name] = token
	}
	return s
}

func startMusterWithGrants(t *testing.T) *server {
	t.Helper()
	commands, tokens := []string{"user add " + rootLogin, "user grant-role root root"}, map[string]string{}
	for i, grants := range users {
		name := fmt.Sprint("u", i)
		tokens["$"+name] = name + ":password"
		commands = append(commands, "user add "+tokens["$"+name], "role add "+name, "user grant-role "+name+" "+name)
		for _, g := range grants {
			kind := map[bool]string{false: "read", true: "readwrite"}[g.write]
			commands = append(commands, fmt.Sprintf("role grant-permission %s %s %s --prefix=%t", name, kind, grantedPrefix+g.key, g.prefix))
		}
	}
	s := startMuster(t, append(commands, "auth enable")...)
	s.token, s.tokens = rootLogin, tokens
	s.awaitReady()
	return s
}

// narrowKV returns a request for keys by one of the users, or by a stranger.
func (g *generator) narrowKV() string {
	method, path, body := split(g.kv())
	separator := "?"
	if strings.Contains(path, "?") {
		separator = "&"
	}
	token := fmt.Sprint("$u", g.IntN(len(users)))
	if g.oneIn(20) {
		token = "00000000-0000-0000-1111-0000000000ff"
	}
	return fmt.Sprint(method, " ", path, separator, "token=", token, " ", body)
}

func TestCallersWithNarrowGrantsAreAnsweredAlike(t *testing.T) {
	if *control || *replay != "" {
		t.Skip("-control and -replay apply to the comparison without ACLs")
	}
	slot.Parallel(t)
	g := &rig{consul: startConsulWithGrants(t), muster: startMusterWithGrants(t), rules: rules(), needed: map[*rule]bool{}, reported: map[string]bool{}}
	n, start := uint64(0), time.Now()
	for ; n < 2 || time.Since(start) < *duration; n++ {
		random := &generator{Rand: rand.New(rand.NewPCG(*seed+n, 1))}
		g.check(t, fmt.Sprint("seed ", *seed+n), random.sequence(40, []func() string{random.kv, random.narrowKV, random.narrowKV}))
	}
	t.Logf("%d seeds, %d requests and the state after each write", n, g.requests)
}
