package dnsserver

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
	watched "github.com/musterhq/muster/sdk/cache"
)

// The transcript has two special kinds of step. The step "TYPE NAME…" queries the responder and
// prints whether the answer was newly built or came from the cache. The step "away 5s" simulates a
// store that has been unreachable for 5 s.
func TestCacheAgeingTranscript(t *testing.T) {
	golden.Play(t, "testdata/ageing.txt", func(t *testing.T) func(string) string {
		store, src := membertest.Open(t).Client(t), &fakeSource{}
		cat, err := catalog.Open(t.Context(), catalog.Config{Client: store})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { cat.Close() })
		if _, err := cat.WaitSynced(t.Context()); err != nil {
			t.Fatal(err)
		}
		cat.FollowLinks()
		r := newTestResponder(t, src, false)
		r.maxStale, r.records = 2*time.Minute, records.NewFollower()
		return func(step string) (out string) {
			synctest.Wait()
			src.snap.Store(cat.Snapshot())
			switch words := strings.Fields(step); {
			case dns.StringToType[words[0]] != 0:
				for _, name := range words[1:] {
					built := r.counters.built.Load()
					m := r.ask(t, packed(t, name+zone, dns.StringToType[words[0]], edns(1232)))
					out += fmt.Sprintln(name, []string{"cached:", "built:"}[r.counters.built.Load()-built], summary(m))
				}
			case words[0] == "away":
				d, _ := time.ParseDuration(words[1])
				src.stale.Store(int64(d))
			case step == "records":
				feed, err := r.records.Follow(t.Context(), watched.Config{Client: store})
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(feed.Close)
				<-r.records.Known()
			default:
				golden.Write(t, store, step)
			}
			return out
		}
	})
}

// summary returns a reply's code, the last field of each answer, and its options.
func summary(m *dns.Msg) string {
	out := dns.RcodeToString[m.Rcode]
	for _, rr := range m.Answer {
		out += " " + strings.TrimSuffix(dns.Field(rr, dns.NumField(rr)), zone)
	}
	if o := m.IsEdns0(); o != nil {
		for _, option := range o.Option {
			out += ", " + option.String()
		}
	}
	return out
}
