package clients

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// forEachSetting runs a script on the laptop for all languages at once. Each language has its own
// $key, so that each is the first reader of a rollout.
func (c *clients) forEachSetting(script string) {
	c.Helper()
	c.p.Host("laptop").Run(`pids=; for language in go python node; do
		(key=settings/$language; ` + script + `) & pids="$pids $!"
	done
	for pid in $pids; do wait $pid; done`)
}

// addReaders starts one more reader in each language, under a supervisor.
func (c *clients) addReaders() {
	for language, command := range c.readers {
		c.launch(language+" reader", fmt.Sprintf(
			"sh -c 'while :; do %s settings/%s >> %[2]s.config 2>&1; sleep 0.1; done'", command, language))
	}
	c.readerCount++
}

// awaitRate waits until each language's readers have applied a value exactly n times.
func (c *clients) awaitRate(rate, n int) {
	c.Helper()
	for language := range c.readers {
		what := fmt.Sprintf("%s applied the rate %d %d times", language, rate, n)
		cluster.Eventually(c.T, time.Minute, 50*time.Millisecond, what, func() bool {
			return strings.Count(c.log(language, "config"), fmt.Sprintln("rate", rate)) == n
		})
	}
}

func (c *clients) awaitReports() {
	for language := range c.readers {
		c.p.Host("laptop").Await(fmt.Sprintf(
			"muster ctl config status settings/%s -w json | jq -e '.readers | length == %d'", language, c.readerCount))
	}
}

// startReadersWithoutRights ends with the narrowest role that takes part in rollouts.
func (c *clients) startReadersWithoutRights() {
	c.forEachSetting("muster ctl put $key 0")
	c.addReaders()
	c.addReaders()
	c.awaitRate(0, 2)
	c.forEachSetting("muster ctl put $key 1")
	c.awaitRate(1, 2)
	c.host.Await("for log in *.config; do test $(grep -c 'permission denied' $log) = 2; done")
	c.p.Host("laptop").Run("muster ctl role set settings --config settings/")
}

// failToPublish expects a rollout to fail with a reason that matches pattern.
func (c *clients) failToPublish(value, pattern string) {
	c.awaitReports()
	c.forEachSetting(fmt.Sprintf(`echo %s | muster ctl config publish $key - --pause 0.1s > $language.out 2>&1 && exit 1
		cat $language.out; grep -E %q $language.out
		test "$(muster ctl get $key --print-value-only)" = 1`, value, pattern))
}

func (c *clients) publishInvalidSetting() {
	c.failToPublish("2,", "refused.*(JSON|invalid character)")
	c.awaitRate(2, 0)
	c.awaitRate(1, 2)
}

func (c *clients) publishCrashingSetting() {
	c.failToPublish("13", "stopped or lost contact")
	c.awaitRate(13, 1)
	c.awaitRate(1, 3)
}

func (c *clients) publishGoodSetting(rate int) {
	c.awaitReports()
	c.forEachSetting(fmt.Sprintf(`echo %d | muster ctl config publish $key - --pause 0.1s
		test "$(muster ctl get $key --print-value-only)" = %[1]d`, rate))
	c.awaitRate(rate, c.readerCount)
	c.rate = rate
}

// A readerScript is reader.py or reader.mjs on the key "rate", with the test as its publisher.
type readerScript struct {
	holdScript
	client *sdk.Client
}

func forEachReaderScript(t *testing.T, test func(readerScript)) {
	forEachHoldScript(t, func(h holdScript) {
		h.file = strings.Replace(h.file, "hold", "reader", 1)
		client := harness.Must[*sdk.Client](h.T)(sdk.Open(h.Context(), sdk.Config{Endpoints: []string{h.memberURL}}))
		defer client.Close()
		test(readerScript{h, client})
	})
}

func (r readerScript) launch() *cluster.Daemon {
	return r.start(r.memberURL, r.program, r.file, "rate")
}

func (r readerScript) put(key, value string) int64 {
	return harness.Must[sdk.PutResult](r.T)(r.client.Put(r.Context(), key, []byte(value))).Header.Revision
}

// offer replaces the offer with one that admits every reader, and returns its revision.
func (r readerScript) offer(value string, edit func(*configrecord.Offer)) int64 {
	s := harness.Must[rollout.Status](r.T)(rollout.Read(r.Context(), r.client, "rate"))
	o := configrecord.Offer{
		Version: configrecord.Version, Value: []byte(value),
		Cluster: s.Cluster, Base: s.Stored.Revision, Admit: 1 << 30, Ask: 1 << 30,
	}
	if edit != nil {
		edit(&o)
	}
	if _, err := r.client.Delete(r.Context(), configrecord.OfferKey("rate")); err != nil {
		r.Fatal(err)
	}
	return r.put(configrecord.OfferKey("rate"), string(o.Encode()))
}

func (r readerScript) reports() []sdk.KV {
	return harness.Must[sdk.GetResult](r.T)(r.client.Get(r.Context(), configrecord.Reports, sdk.WithPrefix())).KVs
}

// awaitReport waits for a report with the given revisions, and returns it.
func (r readerScript) awaitReport(using, step int64) (report configrecord.Report) {
	r.Helper()
	what := fmt.Sprintf("the reader uses revision %d at step %d", using, step)
	cluster.Eventually(r.T, 20*time.Second, 10*time.Millisecond, what, func() bool {
		return slices.ContainsFunc(r.reports(), func(kv sdk.KV) bool {
			report, _ = configrecord.ParseReport(kv.Value)
			return report.Using == using && report.Step == step
		})
	})
	return report
}

func TestScriptsUseOnlyValidOffers(t *testing.T) {
	slot.Parallel(t)
	forEachReaderScript(t, func(r readerScript) {
		for _, want := range []string{"does not exist", "JSON"} {
			if d := r.launch(); d.Wait(r.T, time.Minute).Success() || !strings.Contains(d.Log(), want) {
				r.Fatalf("the start did not fail with %q", want)
			}
			r.put("rate", "1,")
		}
		stored := r.put("rate", "1")
		d := r.launch()
		r.awaitReport(stored, 0)

		r.Log("a reader that is only asked, or comes late to a withdrawal, answers without the value")
		r.awaitReport(stored, r.offer("13", func(o *configrecord.Offer) { o.Admit = 0 }))
		r.awaitReport(stored, r.offer("13", func(o *configrecord.Offer) { o.Failure = "aborted" }))

		r.Log("it returns from an offer that becomes invalid")
		key := configrecord.OfferKey("rate")
		for _, field := range []string{
			`"v":2`, `"cluster":"1"`, `"base":1`, `"created":1`, `"ask":1`, `"value":"?"`, "malformed",
		} {
			offered := r.offer("2", nil)
			r.awaitReport(offered, offered)
			record := harness.Must[sdk.GetResult](r.T)(r.client.Get(r.Context(), key)).KVs[0].Value
			r.put(key, strings.TrimSuffix(string(record), "}")+","+field+"}")
			r.awaitReport(stored, 0)
		}

		r.Log("an invalid put ends an offer too")
		offered := r.offer("2", nil)
		r.awaitReport(offered, offered)
		r.put("rate", "3,")
		if report := r.awaitReport(stored, 0); report.Error == "" || report.Refusal != "" {
			r.Errorf("the report is %+v; want only an error", report)
		}

		r.Log("it replaces a lost lease, and does not retry the rejected value")
		if err := r.client.Revoke(r.Context(), r.reports()[0].Lease); err != nil {
			r.Fatal(err)
		}
		r.awaitReport(stored, 0)
		r.stop(d)
		if n := strings.Count(d.Log(), "rejected revision"); n != 1 {
			r.Errorf("%d rejections; want 1", n)
		}
	})
}

func TestIdleAndHungScriptsKeepTheirReportsWithoutWrites(t *testing.T) {
	slot.Parallel(t)
	forEachReaderScript(t, func(r readerScript) {
		stored := r.put("rate", "1")
		hung := r.launch()
		r.awaitReport(stored, 0)
		offered := r.offer("99", func(o *configrecord.Offer) { o.Ask = r.reports()[0].CreateRevision })
		hung.Await(r.T, time.Minute, "rate 99")
		idle := r.launch()
		cluster.Eventually(r.T, time.Minute, 10*time.Millisecond, "both report", func() bool {
			return len(r.reports()) == 2
		})

		<-time.After(12 * time.Second) // longer than the leases
		if writes := r.put("other", "") - offered - 1; writes != 1 {
			r.Errorf("%d writes since the offer; want only the second reader's report", writes)
		}

		r.stop(hung)
		r.stop(idle)
		if left := r.reports(); len(left) > 0 {
			r.Errorf("%d reports remain after an orderly exit", len(left))
		}
	})
}
