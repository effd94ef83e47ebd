package clients

import (
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

var recycling = flag.Bool("recycling", false, "publish settings to a Gunicorn that replaces its workers")

func newReaderScript(t *testing.T, program, file string) readerScript {
	prereq.Programs(t, program)
	h := newScriptHost(t)
	client := harness.Must[*sdk.Client](t)(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{h.memberURL}}))
	t.Cleanup(func() { client.Close() })
	return readerScript{holdScript{h, program, "testdata/apps/" + file}, client}
}

func (r readerScript) awaitReaders(n int) {
	r.Helper()
	cluster.Eventually(r.T, time.Minute, 10*time.Millisecond, fmt.Sprint(n, " readers report"), func() bool {
		return len(r.reports()) == n
	})
}

func TestScriptsReportOnlyNormalExitsAndOnlyOnRequest(t *testing.T) {
	slot.Parallel(t)
	forEachReaderScript(t, func(r readerScript) {
		r.file = strings.Replace(r.file, "reader", "exits", 1)
		secure, ca := r.serveTLS()
		r.env = append(r.env, "MUSTERCTL_CACERT="+ca)
		stored := r.put("rate", "1")

		for _, c := range []struct {
			server, value string
			exits         *configrecord.Exits
			want          bool
		}{
			{secure, "exit", new(configrecord.Exits), true},
			{r.memberURL, "stop", new(configrecord.Exits), true},
			{r.memberURL, "catch", new(configrecord.Exits), true},
			{r.memberURL, "throw", new(configrecord.Exits), false},
			{r.memberURL, "fail", new(configrecord.Exits), false},
			{r.memberURL, "stop", nil, false},
		} {
			d := r.start(c.server, r.program, r.file, "rate")
			r.awaitReport(stored, 0)
			r.offer(c.value, func(o *configrecord.Offer) { o.Exits = c.exits })
			d.Wait(r.T, time.Minute)

			var report configrecord.Report
			reports := r.reports()
			if len(reports) > 0 {
				report, _ = configrecord.ParseReport(reports[0].Value)
			}
			if report.Exited != c.want || (c.exits == nil && len(reports) > 0) {
				r.Errorf("%+v: got %d reports, and %+v", c, len(reports), report)
			}
			harness.Must[sdk.DeleteResult](r.T)(r.client.Delete(r.Context(), configrecord.Root, sdk.WithPrefix()))
		}
	})
}

func TestScriptsTryAnOfferAsSuccessorsUntilItFails(t *testing.T) {
	slot.Parallel(t)
	forEachReaderScript(t, func(r readerScript) {
		stored := r.put("rate", "1")
		r.launch()
		r.awaitReport(stored, 0)
		own := r.reports()[0]

		outOfTurn := func(o *configrecord.Offer) { o.Admit, o.Ask, o.Successors = 0, 0, []int64{own.CreateRevision} }
		offered := r.offer("2", outOfTurn)
		r.awaitReport(offered, offered)
		r.awaitReport(stored, r.offer("2", func(o *configrecord.Offer) { outOfTurn(o); o.Failure = "no" }))
	})
}

func TestADisconnectedNodeWorkerFollowsItsSettingAndThenExits(t *testing.T) {
	slot.Parallel(t)
	r := newReaderScript(t, "node", "workers.mjs")
	r.put("rate", "1")
	d := r.launch()
	d.Await(t, time.Minute, "disconnected")
	r.put("rate", "2")
	d.Await(t, time.Minute, "status 0")
}

func TestGunicornReplacesWorkersDuringRollouts(t *testing.T) {
	if !*recycling {
		t.Skip("takes two minutes: make recycling")
	}
	slot.Parallel(t)
	r := newReaderScript(t, "gunicorn", "")
	r.put("rate", "1")
	addr := cluster.FreeAddrOn(t, "127.0.0.1")
	_, port, _ := strings.Cut(addr, ":")
	server := r.start(r.memberURL, "gunicorn", "--bind", addr, "--workers=12", "--max-requests=200",
		"--max-requests-jitter=200", "--pythonpath=testdata/apps", "recycled:app")
	r.awaitReaders(12)

	config := filepath.Join(t.TempDir(), "agent.yaml")
	service := "services: [{name: web, addr: 127.0.0.1, ports: {http: " + port +
		"}, checks: [{http: /health, interval: 1s}]}]"
	if err := os.WriteFile(config, []byte(service), 0o600); err != nil {
		t.Fatal(err)
	}
	r.start("", harness.Muster, "agent", "--config", config, "--data-dir", t.TempDir(), "--node-name=h2",
		"--endpoints", r.memberURL)
	r.awaitListed(port, true)

	// publish sends the requests that make Gunicorn replace its workers, and requires an answer to each.
	web := &scriptHost{T: t, agentURL: "http://" + addr}
	publish := func(value string) string {
		cmd := exec.CommandContext(t.Context(), harness.Muster, "ctl", "--endpoints", r.memberURL,
			"config", "publish", "rate", "-", "--service=web", "--allow-exits", "--pause=4s")
		cmd.Env, cmd.Stdin = []string{"HOME=" + t.TempDir()}, strings.NewReader(value)
		done := make(chan []byte, 1)
		go func() {
			out, _ := cmd.CombinedOutput() // the output shows the outcome
			done <- out
		}()
		for {
			select {
			case out := <-done:
				t.Logf("%s", out)
				return string(out)
			case <-time.After(12 * time.Millisecond):
				if body := web.send(http.MethodGet, "/"); !strings.HasPrefix(body, "rate") {
					t.Errorf("the service answered %q", body)
				}
			}
		}
	}

	var exits int
	for _, value := range []string{"2", "3", "4", "5", "6"} {
		out := publish(value)
		if !strings.Contains(out, "Published") {
			t.Fatalf("%s was not published", value)
		}
		exits += strings.Count(out, "exited normally")
	}
	if exits == 0 {
		t.Errorf("no rollout met an exit:\n%s", server.Log())
	}

	out := publish("0")
	s := harness.Must[rollout.Status](t)(rollout.Read(t.Context(), r.client, "rate"))
	// Workers share the check, so it may pass again before the stage ends.
	const veto = "Error: the instance web.default/h2-web was healthy, and "
	vetoed := strings.Contains(out, veto+"is now critical") || strings.Contains(out, veto+"has failed repeatedly")
	if !vetoed || string(s.Stored.Data) != "6" {
		t.Errorf("the checks did not veto the bad value, and the key is %s", s.Stored.Data)
	}
	r.awaitListed(port, true)
}
