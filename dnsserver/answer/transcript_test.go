package answer

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk/cache"
)

// world holds the state from which answers are built, as it is after one step of a transcript.
type world struct {
	step   string
	snap   *catalog.Snapshot
	stored *records.Table
}

func (w world) ask(z *Zone, q Question) *Answer {
	q.Stored = w.stored
	if z.Contains(q.Name) || IsStored(w.stored, q.Name) {
		return z.Build(w.snap, q)
	}
	return z.BuildReverse(w.snap, q)
}

// A transcript is a file of steps. The step "TYPE NAME…" sends a DNS question. If the type is
// written as TYPE/tcp, the question requests all records instead of a sample. At the end, every
// question in the file is checked against every state that the file has produced.
func TestTranscripts(t *testing.T) {
	z, err := NewZone(Config{Zone: "z", TTL: 6, NegativeTTL: 4, MaxAnswers: 2, MaxSRV: 3})
	if err != nil {
		t.Fatal(err)
	}
	golden.Play(t, "testdata/transcripts/*.txt", func(t *testing.T) func(string) string {
		client, stored := membertest.Open(t).Client(t), records.NewFollower()
		cat, err := catalog.Open(t.Context(), catalog.Config{Client: client, MaxAge: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { cat.Close() })
		feed, err := stored.Follow(t.Context(), cache.Config{Client: client})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := cat.WaitSynced(t.Context()); err != nil {
			t.Fatal(err)
		}
		<-stored.Known()
		worlds, asked := []world{{"the start", cat.Snapshot(), stored.Table()}}, map[Question]bool{}
		t.Cleanup(func() {
			feed.Close()
			for q := range asked {
				checkBasis(t, z, q, worlds)
			}
		})
		return func(step string) (out string) {
			words := strings.Fields(step)
			if rrtype, whole := strings.CutSuffix(words[0], "/tcp"); dns.StringToType[rrtype] != 0 {
				for _, name := range words[1:] {
					q := Question{Name: absolute(z, name), Type: dns.StringToType[rrtype], Whole: whole}
					asked[q] = true
					out += name + ": " + brief(q, worlds[len(worlds)-1].ask(z, q)) + "\n"
				}
				return out
			}
			if step == "links" {
				cat.FollowLinks()
			} else if err := cat.Await(t.Context(), golden.Write(t, client, step)); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			worlds = append(worlds, world{step, cat.Snapshot(), stored.Table()})
			return ""
		}
	})
}

// checkBasis checks an answer's Basis, which records the data that the answer depends on. The Basis
// must be valid in the state that the answer was built from. It must be invalid in every later
// state that has a different answer.
func checkBasis(t *testing.T, z *Zone, q Question, worlds []world) {
	answers, texts := make([]*Answer, len(worlds)), make([]string, len(worlds))
	for i, w := range worlds {
		answers[i] = w.ask(z, q)
		texts[i] = brief(q, answers[i])
	}
	for i, a := range answers {
		for j := i; a != nil && j < len(worlds); j++ {
			holds := a.Basis.Holds(worlds[j].snap) && a.Basis.HoldsStored(worlds[j].stored)
			if holds && texts[i] != texts[j] || !holds && i == j && a.Rcode != dns.RcodeServerFailure {
				t.Errorf("%s after %s: %s\nafter %s: %s\nthe first is said to hold: %t", q.Name, worlds[i].step, texts[i], worlds[j].step, texts[j], holds)
				return
			}
		}
	}
}

// brief formats an answer as one line. Glue records appear in brackets. For a negative answer, the
// serial number of the SOA record is omitted.
func brief(q Question, a *Answer) string {
	if a == nil {
		return "not ours"
	}
	record := func(rr dns.RR) string {
		return strings.TrimPrefix(strings.Join(slices.Delete(strings.Fields(rr.String()), 2, 3), " "), q.Name+" ")
	}
	var parts []string
	add := func(is bool, part ...any) {
		if is {
			parts = append(parts, fmt.Sprint(part...))
		}
	}
	add(a.Rcode != dns.RcodeSuccess, dns.RcodeToString[a.Rcode])
	for _, rr := range a.Chain {
		add(true, record(rr), " →")
	}
	for i, rr := range a.Records {
		add(true, record(rr))
		if a.Glue != nil {
			for _, glue := range a.Glue[i] {
				parts[len(parts)-1] += " [" + record(glue) + "]"
			}
		}
	}
	for _, soa := range a.Authority {
		add(true, "none in ", soa.Header().Name)
	}
	add(len(a.Records) > 1, "max ", a.Max, " ", a.Weights, a.Tiers)
	add(a.Ordered, "ordered")
	add(a.Seeded, "seeded")
	add(a.Outside != "", "ask for ", a.Outside)
	add(a.Far != nil, "from ", a.Far)
	return strings.Join(parts, ", ")
}
