package inspect

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

const monitoring = "../../../deploy/monitoring/"

func TestPromtoolPassesTheRecipeAlerts(t *testing.T) {
	slot.Parallel(t)
	check := exec.Command(prereq.Program(t, "promtool"), "test", "rules", monitoring+"recipes-alerts_test.yaml")
	if out, err := check.CombinedOutput(); err != nil {
		t.Errorf("promtool: %v\n%s", err, out)
	}
}

// startPrometheus scrapes m, and evaluates the optional rules with durations of a few seconds. It
// returns a function that lists the alerts that have fired so far.
func startPrometheus(t *testing.T, m *member) (fired func() []string) {
	shorten := strings.NewReplacer("for: 15m", "for: 3s", "> 60\n", "> 1\n", "> 86400\n", "> 1\n",
		"> 21600", "> 1", "retrying_seconds > 3600", "retrying_seconds > 1", "offset 1h", "offset 1s")
	dir, addr := t.TempDir(), cluster.FreeAddr(t)
	for name, text := range map[string]string{
		"rules.yaml": shorten.Replace(string(must.Get(os.ReadFile(monitoring + "recipes-alerts.yaml")))),
		"prometheus.yml": fmt.Sprintf(`
global: {scrape_interval: 1s, evaluation_interval: 250ms}
rule_files: [rules.yaml]
scrape_configs: [{job_name: muster, static_configs: [{targets: [%q]}]}]`, strings.TrimPrefix(m.url, "http://")),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	p := must.Get(program.Start(program.NewOutput(), dir, nil, prereq.Program(t, "prometheus"),
		"--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address="+addr))
	t.Cleanup(p.Kill)

	query := "http://" + addr + "/api/v1/query?query=" + url.QueryEscape(`ALERTS{alertstate="firing"}[1h]`)
	return func() (alerts []string) {
		r, err := http.DefaultClient.Do(must.Get(http.NewRequestWithContext(t.Context(), http.MethodGet, query, nil)))
		if err != nil {
			return nil
		}
		defer r.Body.Close()

		var answer struct {
			Data struct {
				Result []struct{ Metric map[string]string }
			}
		}
		_ = json.NewDecoder(r.Body).Decode(&answer) // not JSON while Prometheus starts
		for _, s := range answer.Data.Result {
			alerts = append(alerts, s.Metric["alertname"]+":"+s.Metric["queue"]+s.Metric["lock"]+s.Metric["cursor"])
		}
		slices.Sort(alerts)
		return alerts
	}
}

func TestPrometheusFiresOnlyForStalledWork(t *testing.T) {
	if testing.Short() {
		t.Skip("Prometheus takes five seconds to begin scraping")
	}
	slot.Parallel(t)
	m, a := startWithAPI(t)
	ctx := t.Context()
	c := must.Get(sdk.Open(ctx, sdk.Config{Endpoints: []string{m.url}}))
	defer c.Close()
	a.member.ExportNamed(func(context.Context) []*dto.MetricFamily {
		s := recipeScrape{API: a, r: a.readEverything()}
		queues, topics := a.recipes.names(s.r)
		locks := s.lockSeries(0) // so that no lock must wait for minLockAge
		return slices.Concat(s.queueSeries(queues), s.topicSeries(topics), locks)
	})

	// The healthy cases begin first, so that they would fire no later than the stalled ones.
	busy := queue.New(c, "busy")
	must.Get(busy.Put(ctx, queue.Message{}, queue.Message{}, queue.Message{}))
	worker := must.Get(busy.Join(ctx, must.Get(sdk.NewSession(ctx, c))))
	defer worker.Close()
	must.Get(worker.Claim(ctx))
	must.Get(queue.New(c, "paused").Put(ctx, queue.Message{}))
	must.Do(t, queue.New(c, "paused").Pause(ctx, "ann", ""))
	must.Get(queue.New(c, "later").Put(ctx, queue.Message{Delay: time.Hour}))
	m.putAll("news/tail", `{"seq":1,"bytes":1,"cut":1}`, "news/log/1", "m", "news/cursors/current", "1 1")
	consuming, stop := context.WithCancel(ctx)
	var replicas sync.WaitGroup
	defer replicas.Wait()
	defer stop()
	for range 2 {
		replicas.Go(func() {
			topic.New(c, "orders").Consume(consuming, "tax", func(context.Context, topic.Message) error { return nil })
		})
	}
	cluster.Eventually(t, time.Minute, 10*time.Millisecond, "a replica waits for its turn", func() bool {
		return a.readEverything().count(prefix("orders/turns/")) == 2
	})
	if locks := get[lockList](m, "locks?prefix=orders/").Locks; len(locks) > 0 {
		t.Errorf("the replicas' turns are listed as the locks %+v", locks)
	}
	holder := must.Get(m.Grant(ctx, 600)).ID
	m.put(fmt.Sprintf("daemon/%x", holder), "", clientv3.WithLease(holder))
	for range 2 {
		lease := must.Get(m.Grant(ctx, 600)).ID
		m.put(fmt.Sprintf("boss/%x", lease), "me", clientv3.WithLease(lease))
		m.put(fmt.Sprintf("stuck/%x", lease), "", clientv3.WithLease(lease))
	}
	must.Get(queue.New(c, "forgotten").Put(ctx, queue.Message{}))
	m.putAll("news/cursors/stopped", "0 1")
	retry := func(name string, attempts int) {
		m.putAll(name+"/items/"+itemID(7, 1), "", name+"/marks/time/1", "",
			name+"/held/time/1/"+itemID(7, 1), fmt.Sprintf(`1 %d 0 "" `, attempts))
	}
	attempts := minAttempts
	retry("postponed", attempts)
	for _, nonce := range []string{"", keyspace.OverrunNonce} {
		m.put(fmt.Sprintf("cron/%x%s", holder, nonce), "", clientv3.WithLease(holder))
	}

	fired := startPrometheus(t, m)
	cluster.Eventually(t, time.Minute, 100*time.Millisecond, "alerts fire", func() bool {
		attempts++
		retry("failing", attempts)
		return len(fired()) >= 5
	})
	expect(t, "[MusterCronJobStuck:cron MusterCursorStalled:stopped MusterItemKeepsFailing:failing "+
		"MusterLockStuck:stuck MusterQueueUnattended:forgotten]", fired())
}
