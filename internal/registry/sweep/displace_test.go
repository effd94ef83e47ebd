package sweep

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
)

// labelled applies words that are joined by "+". They are zones such as z1, "canary" and tags.
func labelled(words string) func(*registry.Instance) {
	return func(in *registry.Instance) {
		for word := range strings.SplitSeq(words, "+") {
			switch {
			case word == "-":
			case word == "canary":
				in.Weight = 1
			case word[0] == 'z':
				in.Locality.Zone = word
			default:
				in.Tags = append(in.Tags, word)
			}
		}
	}
}

// wantLookups checks which lookups the instance db/h1 has left, and which it stays in.
func (f *fixture) wantLookups(left, stays string) {
	f.Helper()
	ref := registry.Ref{NS: "default", Svc: "db", ID: "h1"}
	stored, ok := f.member.View().KV.Get([]byte(kept.Key(ref)))
	if !ok {
		f.Fatal("the instance is not kept")
	}
	r, err := kept.Decode(ref, stored.Value())
	f.ok(err)
	for lookup := range strings.FieldsSeq(left + " " + stays) {
		var selects registry.Instance
		labelled(lookup)(&selects)
		if got, want := hasLeft(r, labelsOf(&selects)), slices.Contains(strings.Fields(left), lookup); got != want {
			f.Errorf("has left %s: got %t, want %t", lookup, got, want)
		}
	}
}

func TestInstanceLeavesTheLookupsThatItsReplacementsMatch(t *testing.T) {
	for name, c := range map[string]struct{ silent, confirmed, left, stays string }{
		"another zone":        {"primary+z1", "primary+z2", "- primary", "z1 primary+z1"},
		"another version":     {"primary+v1+z1", "primary+v2+z1", "- primary z1 primary+z1", "v1 primary+v1"},
		"another shard":       {"primary+a", "primary+b", "- primary", "a primary+a"},
		"no whole match":      {"primary+a", "primary+b replica+a", "- primary a", "primary+a"},
		"a canary":            {"primary+z1", "primary+z2+canary replica", "-", "primary z1"},
		"a canary and others": {"web+v1", "web+v1+canary web+v2", "- web", "v1 web+v1"},
		"silent replicas":     {"primary+z1 replica+z1", "primary+z2", "primary", "- z1"},
		"two silent shards":   {"primary+a+z1 primary+b+z1", "primary+a+z2", "a primary+a", "- a+z1"},
		"outnumbered":         {"web+v1+z1 web+v1+z2", "web+v2+z1", "", "- web z1"},
		"replaced together":   {"a+b+c+d a+b+c+d", "a+b+c a+b+d", "- a b a+b", "c d a+b+c"},
	} {
		testSilence(t, name, func(f *fixture) {
			hosts := 0
			start := func(instances string, lease func() int64) {
				for words := range strings.FieldsSeq(instances) {
					hosts++
					node := fmt.Sprint("h", hosts)
					h := f.startAgent(node, "db", lease())
					f.register("db", node, h.Lease, at("10.0.0."+node[1:], 80), labelled(words))
				}
			}
			start(c.silent, f.lease)
			f.expire()
			start(c.confirmed, f.keptLease)
			f.run(takeoverTime - 2*time.Second)
			f.wantLookups("", c.left+" "+c.stays)
			f.run(3 * time.Second)
			f.wantLookups(c.left, c.stays)

			f.done(f.client.Delete(f.Context(), keyspace.Instances+fmt.Sprint("default/db/h", hosts)))
			f.newLeader()
			f.run(time.Second)
			f.wantLookups(c.left, c.stays)
		})
	}
}

func TestPrimaryOfAMassExpiryLeavesItsTag(t *testing.T) {
	testSilence(t, "the replicas are silent too", func(f *fixture) {
		f.loseThree(func() {
			f.register("db", "h1", f.host("h1").Lease, labelled("primary+z1"))
			f.register("db", "h2", f.host("h2").Lease, labelled("replica+z1"))
		})
		f.register("db", "h4", f.keptLease(), at("10.0.0.4", 80), labelled("primary+z2"))
		f.run(takeoverTime + 2*time.Second)
		f.wantKeys(keyspace.Instances+"default/db/", "h2 h4")
		f.wantLookups("primary", "- z1")
		f.wantIdle()
	})
}
