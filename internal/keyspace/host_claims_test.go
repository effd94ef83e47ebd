package keyspace_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry"
)

var claimCases = []struct{ record, node, owner string }{
	{`{"id":"x","node":"a","owner":"a"}`, "a", "a"},
	{"{ \"weight\" : 1 ,\n\t\"node\"\r: \"a\" }", "a", ""},
	{`{"n\u006fde":"\u0061"}`, "a", ""},
	{`{"meta":{"node":"b"},"x":[{"node":"b"},"]"],"node":"a"}`, "a", ""},
	{`{"version":"\",\"node\":\"b","node":"a"}`, "a", ""},
	{`{"version":"\\","node":"a"}`, "a", ""},
	{`{"node":"A"}`, "A", ""},
	{`{"node":null,"owner":"a"}`, "", "a"},
	{`{"node":"a","node":"b"}`, "", ""},
	{`{"node":"a","n\u006fde":"b"}`, "", ""},
	{`{"node":"a","node":null}`, "", ""},
	{`{"node":"a","Node":"b"}`, "", ""},
	{`{"node":"a","OWNER":"b"}`, "", ""},
	{`{"node":["a"]}`, "", ""},
	{`{"node":"a`, "", ""},
	{`{"node":"a\`, "", ""},
	{`{"node"`, "", ""},
	{` {"node":"a"}`, "", ""},
	{`{}`, "", ""},
	{``, "", ""},
}

func TestClaimsAreEmptyUnlessUnambiguous(t *testing.T) {
	for _, tt := range claimCases {
		if node, owner := keyspace.Claims([]byte(tt.record)); node != tt.node || owner != tt.owner {
			t.Errorf("%s: got %q and %q, want %q and %q", tt.record, node, owner, tt.node, tt.owner)
		}
	}
}

// isAmbiguous reports whether a JSON object repeats "node" or "owner", or spells one in another case.
func isAmbiguous(t *testing.T, record string) bool {
	t.Helper()
	d, seen := json.NewDecoder(strings.NewReader(record)), map[string]bool{}
	_, _ = d.Token() // the opening brace
	for d.More() {
		token, err := d.Token()
		if err == nil {
			err = d.Decode(new(json.RawMessage))
		}
		if err != nil {
			t.Fatal(err)
		}
		name := token.(string)
		for _, field := range []string{"node", "owner"} {
			if strings.EqualFold(name, field) && (seen[name] || name != field) {
				return true
			}
		}
		seen[name] = true
	}
	return false
}

// Members must see the same node and owner as the registry's readers, and as a program that decodes
// the record with encoding/json.
func FuzzClaimsAgreeWithTheDecoder(f *testing.F) {
	for _, tt := range claimCases {
		f.Add(tt.record)
	}
	f.Add(string(sampleRecord()))
	f.Fuzz(func(t *testing.T, record string) {
		node, owner := keyspace.Claims([]byte(record))
		in, err := registry.DecodeInstance(registry.Ref{NS: "default", Svc: "web", ID: "x"}, []byte(record))
		if err != nil {
			return
		}
		var plain struct{ Node, Owner string }
		if isAmbiguous(t, record) {
			in = registry.Instance{}
		} else if err := json.Unmarshal([]byte(record), &plain); err != nil {
			t.Fatal(err)
		}
		if node != in.Node || owner != in.Owner || node != plain.Node || owner != plain.Owner {
			t.Fatalf("got %q and %q; the decoder has %q and %q, and encoding/json has %+v", node, owner, in.Node, in.Owner, plain)
		}
	})
}

func sampleRecord() []byte {
	in := registry.Instance{
		ID: "x", Svc: "web", Node: "a", Owner: "a", Epoch: 1 << 40, Tags: []string{"v2"}, Meta: map[string]string{"node": "b"},
		Endpoints: []registry.Endpoint{{Name: "http", Addr: "10.0.0.7", Port: 8080}},
	}
	in.Normalize()
	return in.Encode()
}

func BenchmarkClaims(b *testing.B) {
	record := sampleRecord()
	b.ReportAllocs()
	for b.Loop() {
		keyspace.Claims(record)
	}
}
