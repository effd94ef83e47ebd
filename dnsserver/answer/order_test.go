package answer

import (
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/registry"
)

func TestFirstAddressFollowsPriorityAndWeight(t *testing.T) {
	const draws = 2000
	for name, c := range map[string]struct {
		instances []string
		want      map[string]float64
	}{
		"priority": {[]string{"10.0.0.1:80/http priority=20 weight=900", "10.0.0.2:80/http"}, map[string]float64{"10.0.0.2": 1}},
		"weight":   {[]string{"10.0.0.1:80/http weight=300", "10.0.0.2:80/http"}, map[string]float64{"10.0.0.1": 0.75, "10.0.0.2": 0.25}},
		"a standby adds no weight to a shared address": {
			[]string{"10.0.0.1:81/http priority=20 weight=900", "10.0.0.1:80/http", "10.0.0.2:80/http"},
			map[string]float64{"10.0.0.1": 0.5, "10.0.0.2": 0.5},
		},
		"a primary with a host name": {
			[]string{"a.example:80/http", "10.0.0.1:80/http priority=20"}, map[string]float64{"a.example.": 1},
		},
		"host names": {
			[]string{"a.example:80/http priority=20", "b.example:80/http weight=300", "c.example:80/http"},
			map[string]float64{"b.example.": 0.75, "c.example.": 0.25},
		},
	} {
		var text strings.Builder
		for i, instance := range c.instances {
			text.WriteString("inst default/web/" + string(rune('a'+i)) + " " + instance + "\n")
		}
		snap, err := parseSnapshot(1, text.String())
		if err != nil {
			t.Fatal(err)
		}
		z, rnd, got := testZone(t), rand.New(rand.NewPCG(1, 1)), map[string]float64{}
		for range draws {
			a := z.Build(snap, Question{Name: absolute(z, "web.svc"), Type: dns.TypeA, Seed: rnd.Uint64()})
			if len(a.Chain) > 0 {
				got[dns.Field(a.Chain[0], 1)] += 1.0 / draws
			} else {
				got[dns.Field(a.Records[a.Sampler().Draw(nil, 16, rnd)[0]], 1)] += 1.0 / draws
			}
		}
		for first, share := range c.want {
			if len(got) != len(c.want) || math.Abs(got[first]-share) > 0.04 {
				t.Errorf("%s: the first records are %v, want about %v", name, got, c.want)
				break
			}
		}
	}
}

// A client that asks for both families would otherwise get the primary and the standby.
func TestStandbyOfTheOtherFamilyIsLeftOut(t *testing.T) {
	snap, err := parseSnapshot(1, "inst default/web/a [2001:db8::1]:80/http priority=1\n"+
		"inst default/web/b 10.0.0.2:80/http")
	if err != nil {
		t.Fatal(err)
	}
	z := testZone(t)
	for qtype, want := range map[uint16]int{dns.TypeA: 0, dns.TypeAAAA: 1, dns.TypeSRV: 1} {
		if got := z.Build(snap, Question{Name: absolute(z, "web.svc"), Type: qtype}).Records; len(got) != want {
			t.Errorf("%s: got %v, want %d records", dns.TypeToString[qtype], got, want)
		}
	}
}

func TestMaxAddressesLeavesSRVAnswersWhole(t *testing.T) {
	snap, err := parseSnapshot(1, "inst default/web/a 10.0.0.1:80/http\ninst default/web/b 10.0.0.2:80/http\ninst default/web/c 10.0.0.3:80/http")
	if err != nil {
		t.Fatal(err)
	}
	z := testZone(t)
	for policy, want := range map[string][2]int{
		`{"max_addresses":1}`:                 {1, 3},
		`{"max_answers":2}`:                   {2, 2},
		`{"max_addresses":1,"max_answers":2}`: {1, 2},
	} {
		p, err := registry.DecodeService("default", "web", []byte(policy))
		if err != nil {
			t.Fatal(err)
		}
		count := func(qtype uint16) int {
			return z.Build(snap.WithPolicy(p), Question{Name: absolute(z, "web.svc"), Type: qtype}).Sampler().Max()
		}
		if got := [2]int{count(dns.TypeA), count(dns.TypeSRV)}; got != want {
			t.Errorf("%s: the numbers of A and SRV records are %v, want %v", policy, got, want)
		}
	}
}

func TestWeightedDrawOfAllRecordsDoesNotAllocate(t *testing.T) {
	s, rnd, dst := NewSampler(3, 0, []uint32{1, 0, 900}, nil), rand.New(rand.NewPCG(1, 1)), make([]int32, 0, 3)
	if n := testing.AllocsPerRun(10, func() { s.Draw(dst, 3, rnd) }); n != 0 {
		t.Errorf("a draw makes %v allocations", n)
	}
}
