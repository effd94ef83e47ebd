//go:build unix

package template

import (
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/consulstate"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// renders checks the output of each template.
func (r *rig) renders(outputs map[string]string) {
	r.Helper()
	for text, want := range outputs {
		r.file.Contents = text
		r.start()
		r.expect(want, "current")
	}
}

// refuses checks that each template fails with an error that contains the given text.
func (r *rig) refuses(reasons map[string]string) {
	r.Helper()
	r.renders(map[string]string{"good": "good"})
	for text, want := range reasons {
		r.file.Contents = text
		r.start()
		r.expect("good", "failed")
		if got := r.renderer.Load().Status()[0].Reason; !strings.Contains(got, want) {
			r.Errorf("%s: got %q, want %q", text, got, want)
		}
	}
}

func TestKeysAreNamedAsInConsulTemplate(t *testing.T) {
	inBubble(t, "", func(r *rig) {
		for key, value := range map[string]string{"app/x": "1", "app/d/y": "2", "top": "3", "+": "4", "getty@tty1": "5"} {
			r.put(key, value)
		}
		r.register("web1", 0, up)
		r.renders(map[string]string{
			`{{key "/app/x"}}{{key "app/x@dc1"}}{{key "/app/x?ns=default&partition=default@DC1"}}`:      "111",
			`{{keyExists "/app/x"}} {{keyExists "/none@dc1"}} {{keyExists ""}} {{keyExists "/"}}`:       "true false false false",
			`{{keyOrDefault "" "a"}}{{keyOrDefault "me@example.org" "b"}}{{len (safeLs "")}}`:           "ab0",
			`{{$x := index (ls "app") 0}}{{eq $x $x}} {{ls "app" | contains $x}}`:                       "true true",
			`{{key "app//x"}}{{key "/app/./x@dc1"}} {{keyExists "app/x//"}} {{len (ls "app//")}}`:       "11 false 0",
			`{{key "getty@tty1"}}{{keyOrDefault "getty@tty2@dc1" "-"}}`:                                 "5-",
			`{{range ls "/app"}}{{.Path}}{{end}} {{range safeTree "/app/@dc1"}}{{.Key}},{{end}}`:        "app/x d/y,x,",
			`{{range ls "/"}}{{.Key}},{{end}} {{range tree "/@dc1"}}{{.Key}},{{end}}{{len (tree "/")}}`: "+,getty@tty1,top, +,app/d/y,app/x,getty@tty1,top,5",
		})
		r.refuses(map[string]string{
			`{{keyOrDefault "app/x@eu" ""}}`: "another data centre",
			`{{ls "app?ns=shop"}}`:           "no namespaces",
			`{{keyExists "app/x?peer=p"}}`:   `"peer" is not supported`,
		})
	})
}

func TestALiteralKeyComesBeforeConsulsSpelling(t *testing.T) {
	inBubble(t, `{{keyOrDefault "/app/x" "none"}} {{range ls "/app"}}{{.Path}}{{end}} {{len (ls "/")}}`, func(r *rig) {
		r.start()
		r.expect("none  0", "current")
		r.put("app/x", "consul")
		r.expect("consul app/x 0", "current")
		r.put("/app/x", "etcd")
		r.put("top", "")
		r.expect("etcd /app/x 1", "current")
	})
}

func TestOneReadableSpellingOfAKeyIsEnough(t *testing.T) {
	inBubble(t, "", func(r *rig) {
		r.client = r.member.EnableAuth(r.T, "agent")
		for _, prefix := range []string{registry.Prefix, "app/", "/etcd/"} {
			membertest.Grant(r.T, r.client, "agent", authpb.Permission_READ, prefix)
		}
		r.reader = r.member.Login(r.T, "agent")
		r.openCatalog()
		r.refuses(map[string]string{`{{keyOrDefault "/secret" ""}}`: "may not read"})
		r.put("app/x", "1")
		r.renders(map[string]string{`{{key "/app/x"}}{{keyOrDefault "/app/none" "a"}}{{keyOrDefault "/etcd/none" "b"}}{{len (ls "/app")}}`: "1ab1"})
		r.put("app/x", "2")
		r.expect("2ab1", "current")
	})
}

func TestPairsHaveFlagsAndLocks(t *testing.T) {
	inBubble(t, `{{range ls "app"}}{{.Flags}},{{.Session}},{{.LockIndex}} {{end}}`, func(r *rig) {
		must.Get(r.client.Txn(r.Context(), sdk.Txn{Then: []sdk.Op{
			sdk.OpPut("app/a", nil), sdk.OpPut("app/b", nil), sdk.OpPut(keyspace.ConsulFlags+"app/a", []byte("7")),
			sdk.OpPut(keyspace.ConsulLocks+"app/a", consulstate.Encode(consulstate.Lock{Session: "s", Index: 2})),
		}}))
		r.start()
		r.expect("7,s,2 0,,0 ", "current")
		r.put("app/a", "")
		r.expect("0,s,2 0,,0 ", "current")
		r.put(keyspace.ConsulLocks+"app/b", `{"v":2}`)
		r.expect("0,s,2 0,"+consulstate.UnknownHolder+",0 ", "current")
	})
}

func TestQueriesAreReadAsInConsulTemplate(t *testing.T) {
	inBubble(t, "", func(r *rig) {
		r.link()
		for _, step := range []string{
			`inst web/a 10.0.0.1:80 node=a1 tags=z,1.2 {"meta":{"rack":"r 1","n":"7"}}`,
			`inst web/b 10.0.0.2:81 node=h1`,
			`inst api/c 10.0.0.1:80 node=a1`,
			`key node/` + registry.Label("db.example.org") +
				` {"v":1,"addr":"10.0.0.9","details":{"name":"db.example.org"}}`,
		} {
			golden.Write(r.T, r.client, step)
		}
		ids := func(call string) string { return `{{range ` + call + `}}{{.ID}}{{end}}` }
		r.renders(map[string]string{
			ids(`service "web~_agent"`) + ids(`service "web@us~a1|passing,"`) + ids(`service "1.2.web?partition=default&ns=default"`):      "baaba",
			`{{(index (nodes "@us" "~_agent") 0).Node}} {{service "" | toJSON}}`:                                                           "h1 []",
			`{{(node "db.example.org").Node.Address}}{{range (node "a1" "@us").Services}} {{.Service}}{{.Tags}}{{end}}`:                    "10.0.0.9 api[] web[1.2 z]",
			`{{range $k, $l := service "web" | byMeta "rack,n|int"}}{{$k}} {{end}}{{range $p, $l := service "web" | byPort}}{{$p}}{{end}}`: "_no_rack__00000 r_1_00007 8081",
		})
		r.refuses(map[string]string{
			`{{service "web?peer=p"}}`:              `"peer" is not supported`,
			`{{services "eu"}}`:                     "put @ before",
			`{{datacenters true true}}`:             "at most one",
			`{{service "web" | byMeta "rack|int"}}`: "not an integer",
		})
		r.heard(0)
		r.renders(map[string]string{`{{datacenters true}}{{datacenters false}}`: "[eu us][eu us]"})
		r.heard(time.Minute)
		r.expect("[us][eu us]", "current")
	})
}

// The ecosystem tests compare these functions with consul-template itself.
func TestHelpersReturnWhatConsulTemplateReturns(t *testing.T) {
	const maps = `{{$a := parseJSON "{\"a\":{\"x\":1,\"y\":0}}"}}{{$b := parseJSON "{\"a\":{\"x\":2,\"y\":3},\"b\":4}"}}`
	for text, want := range map[string]string{
		maps + `{{mergeMap $a $b | toJSON}}`:                                   `{"a":{"x":1,"y":3},"b":4}`,
		maps + `{{mergeMapWithOverride $b $a | toJSON}}`:                       `{"a":{"x":1,"y":0},"b":4}`,
		`{{parseJSON "{\"a/b\":1,\"c\":2}" | explodeMap | toJSON}}`:            `{"a":{"b":1},"c":2}`,
		`{{splitToMap "," "=" " a=1,b,c=2=3 "}}`:                               "map[a:1 c:2=3]",
		`{{parseYAML "{a: no, b: 'no', n: On, d: 2020-01-02}" | toJSON}}`:      `{"a":false,"b":"no","d":"2020-01-02","n":true}`,
		`{{parseYAML "{\"a\": \"no\"}" | toJSON}} {{parseYAML "# x"}}`:         `{"a":"no"} <no value>`,
		`{{parseYAML "a: [1]" | toYAML}}`:                                      "a:\n- 1",
		`{{toTitle "it's a.b"}} {{toUnescapedJSON "<&>"}} {{loop ""}}`:         `It's A.b "<&>" []`,
		`{{slice (hmacSHA256Hex "what do ya want for nothing?" "Jefe") 0 16}}`: "5bdcc146bf60754e", // RFC 4231
	} {
		var got strings.Builder
		if err := must.Get(parse("t", text)).Execute(&got, nil); err != nil || got.String() != want {
			t.Errorf("%s: got %q, %v; want %q", text, got.String(), err, want)
		}
	}
	cyclic := map[string]any{}
	cyclic["self"] = cyclic
	if _, err := merger(true)(cyclic, cyclic); err == nil {
		t.Error("a map that contains itself was merged")
	}
}
