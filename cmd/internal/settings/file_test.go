package settings

import (
	"io"
	"maps"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
)

const sample = `version: 1
roles:
  shop: {for: app, services: [web]}
host-groups:
  fleet:
    services: [web]
holders:
  client:anne: [root]
services:
  web: {dns-ttl: 1m, meta: {team: shop}}
dns:
  example.org:
    TXT: |-
      one, two
      three
quotas:
  shop/: {bytes: 100MiB}
end: true
`

// framed returns a file whose second line begins the sections.
func framed(sections string) io.Reader {
	return strings.NewReader("version: 1\n" + sections + "\nend: true\n")
}

func TestAFileMeansTheSameHoweverItIsSaved(t *testing.T) {
	want := must.Have(Parse(strings.NewReader(sample)))(t)
	crlf := strings.ReplaceAll(sample, "\n", "\r\n")
	utf16 := "\xff\xfe" + strings.Join(strings.Split(crlf, ""), "\x00") + "\x00"
	for _, text := range []string{crlf, "\ufeff" + sample, "\ufeff" + crlf, utf16, strings.TrimSpace(sample)} {
		if got, err := Parse(strings.NewReader(text)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: got %+v, %v; want %+v", text, got, err, want)
		}
	}
}

func TestEveryTruncationIsRefused(t *testing.T) {
	for n := range strings.LastIndex(sample, "true") + 1 {
		if _, err := Parse(strings.NewReader(sample[:n])); err == nil {
			t.Errorf("accepted %q", sample[:n])
		}
	}
	if _, err := Parse(strings.NewReader("version: 1\nend: true\nroles: {}")); err == nil {
		t.Error("accepted a section after the end marker")
	}
}

func TestMistakesNameTheirLine(t *testing.T) {
	for _, c := range [][2]string{
		{"role: {}", "line 2: role: unknown section"},
		{"\u00a0roles: {}\n\u00a0dns: {}", "line 2: the line contains a non-breaking space"},
		{"roles:", "line 2: roles: the value is missing"},
		{"roles:\n a:\n  for: viewer\n  prefix:", "line 5: prefix: the value is missing"},
		{"roles:\n a: {for: auditor, prefix: [a/]}", "line 3: roles: a: --for auditor takes no --prefix"},
		{"roles:\n a: {for: viewer, prefix: ''}", "line 3: roles: a: prefix is empty"},
		{"roles:\n a: {for: viewer, prefix: []}", "line 3: roles: a: prefix is empty"},
		{"roles:\n a: {write: ['']}", "line 3: an item is empty"},
		{"roles:\n a:\n  raed: [x]", `line 4: unknown field "raed"`},
		{"roles:\n root: {}", "line 3: roles: root: this role is built in"},
		{"roles:\n a:\n  permissions:\n  - {type: read, key: b, end: a}", "line 5: permissions: the range holds no"},
		{"roles:\n a: {permissions: [{type: read, prefix: true}]}", "line 3: permissions: the key is missing"},
		{"roles:\n a: {for: ''}", "line 3: for: the value is empty"},
		{"host-groups:\n g: {local-role: ''}", "line 3: local-role: the value is empty"},
		{"holders:\n bob: ''", "line 3: holders: bob: the value is empty"},
		{"services:\n web:\n  dns-ttl: -1\n  lb: best", `line 5: lb: "best" is unknown`},
		{"services:\n web: {}\n Web.default: {}", "line 4: services: Web.default: line 3 has another spelling"},
		{"dns:\n a.org:\n  A: [10.0.0.256]", "line 4: A: invalid record"},
		{"dns:\n a.org: {A: 10.0.0.1, CNAME: b.org}", "line 3: dns: a.org: a name cannot have both"},
		{"quotas:\n a/:\n  bytes: much", "line 4: bytes: invalid value"},
		{strings.Repeat(" ", maxFileBytes), "exceeds 32 MiB"},
	} {
		if _, err := Parse(framed(c[0])); err == nil || !strings.Contains(err.Error(), c[1]) {
			t.Errorf("%.80q: got %v, want %q", c[0], err, c[1])
		}
	}
}

func TestTheFileHasEveryFieldOfAPolicy(t *testing.T) {
	const others = 6 // the two names, the author, the reason, the time and the unknown fields
	if n := reflect.TypeFor[registry.Service]().NumField(); n != len(PolicyFields())+others {
		t.Errorf("a policy has %d fields: add the new ones to fieldsOf", n)
	}
}

// awkward holds valid UTF-8 that YAML could misread.
var awkward = []string{
	"a", "shop/", "/x/y", "null", "~", "No", "1.0", "0x1f", "a: b", "a,b", " a ", "#a", "*", "<<", "-", "a:", "a:b",
	"[", `"'\`, "é世\U0001f600", "\u2028\ufeff",
}

func pick[T any](r *rand.Rand, items ...T) T { return items[r.IntN(len(items))] }

func some[T any](r *rand.Rand, items ...T) (chosen []T) {
	for _, i := range r.Perm(len(items))[:r.IntN(min(len(items), 3)+1)] {
		chosen = append(chosen, items[i])
	}
	return chosen
}

func randomKey(r *rand.Rand) string {
	return pick(r, pick(r, awkward...), pick(r, "a", "b/", "\x00", "\xff", "a\xfe", "a\r\n\t\x7f", "/muster/v1/"))
}

func randomPermissions(r *rand.Rand) permissions {
	var all []*authpb.Permission
	for range r.IntN(3) {
		purpose := Purpose{For: pick(r, append(Purposes(), "")...), Prefixes: some(r, "a", "b/")}
		if purpose.For == "app" {
			purpose.Services = some(r, "web", "db.shop", "*.shop", "*")
		}
		purpose.Config, purpose.Publish = some(r, "b/", "c/"), some(r, "c/")
		prefixes, _ := purpose.Expand("role") // an invalid purpose still yields some prefixes
		all = append(all, prefixes.Permissions()...)
	}
	if len(all) > 0 && r.IntN(3) == 0 {
		pick(r, all...).PermType = authpb.Permission_Type(r.IntN(3))
	}
	for range r.IntN(4) {
		key := pick(r, randomKey(r), randomKey(r), "")
		end := pick(r, "", unbounded, prefixRange(key).end, randomKey(r))
		kind := authpb.Permission_Type(r.IntN(3))
		all = append(all, &authpb.Permission{PermType: kind, Key: []byte(key), RangeEnd: []byte(end)})
	}
	return newPermissions(all)
}

func TestPrintedRolesKeepTheirPermissions(t *testing.T) {
	seeds := uint64(3000)
	if testing.Short() {
		seeds = 300
	}
	for seed := range seeds {
		r := rand.New(rand.NewPCG(seed, 0))
		name, want := strings.Repeat(pick(r, awkward...), pick(r, 1, 1, 300)), randomPermissions(r)
		var text strings.Builder
		printSection(&text, Roles, map[string]permissions{name: want}, printRole)
		f, err := Parse(framed(text.String()))
		if err != nil || f.roles[name] == nil || !maps.Equal(f.roles[name], want) {
			t.Fatalf("seed %d: %v\n%s\nwant %q", seed, err, &text, want.describe())
		}
	}
}

func TestUsualRolesArePrintedWithTheirPurpose(t *testing.T) {
	for _, want := range []fields{
		{"for: app", "prefix: [a/, b/]", `services: [web, "*.shop"]`, "config: [c/]", "read: [d/]"},
		{"for: app", "prefix: [a/]", `services: ["*"]`},
		{"for: viewer"},
		{"for: operator"},
		{"for: auditor"},
		{"for: operator", "write: [pager/]"},
		{"for: viewer", "prefix: [docs/]"},
		{"for: metrics", "publish: [c/]"},
		{"publish: [c/]"},
	} {
		f := must.Have(Parse(framed("roles:\n  r:" + want.block())))(t)
		if got := printRole(f.roles["r"]); got != want.block() {
			t.Errorf("got%s\nwant%s", got, want.block())
		}
	}
}
