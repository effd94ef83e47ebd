package clients

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

var faultsFor = flag.Duration("recipes", 0, "if not 0, prolong the faults (make recipes-chaos)")

// TestClientsGiveTheSameGuarantees runs a program in each language on h2, with local roles and default
// settings. With -recipes, the faults last as long as the manual allows. Each program has four roles, and
// appends to the file LANGUAGE.ROLE:
//
//	work   "start ITEM" and "done ITEM"; it fails while the file down exists, and waits while busy does
//	lock   its fencing token, five times in each turn; two processes compete
//	watch  "value N" for each value of a key
//	serve  "found ADDRESS" for the service web; it also registers an instance of app
//
// In one scenario, the role subscribe appends "got SEQ" for each message, and then waits while the
// file that the message names exists.
//
// Except in the shell, a further program reads a published setting, as reader.py describes.
func TestClientsGiveTheSameGuarantees(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "python3", "node", "jq", "curl")
	cluster.WithProduction(t, func(p *cluster.Production) {
		c := newClients(t, p)
		for _, scenario := range []struct {
			name string
			run  func()
		}{
			{"a start", func() { c.start("work", "lock", "lock", "watch", "serve") }},
			{"readers without rights to offers", c.startReadersWithoutRights},
			{"an orderly stop", c.stopBusyWorkers},
			{"a failing dependency", c.failDependency},
			{"a restart of the agent", c.restartAgent},
			{"restarts of the members", c.restartMembers},
			{"a topic through a killed agent, leader and subscriber", c.followTopic},
			{"an invalid setting", c.publishInvalidSetting},
			{"a setting that crashes its reader", c.publishCrashingSetting},
			{"a good setting", func() { c.publishGoodSetting(3) }},
			{"a compaction", c.compact},
			{"a start without a quorum", func() { c.startWithout(p.Members()[1:]) }},
			{"a start without members", func() { c.startWithout(p.Members()) }},
			{"a good setting after the outages", func() { c.publishGoodSetting(4) }},
		} {
			t.Log(time.Now().Format(time.TimeOnly), scenario.name)
			scenario.run()
			c.checkAllRoles()
		}
	})
}

type clients struct {
	*testing.T
	p        *cluster.Production
	host     *cluster.Host
	commands map[string]string            // by language
	running  map[string][]*cluster.Daemon // by role
	limit    int                          // the value of the watched key

	readers     map[string]string // the commands that read a setting, by language
	readerCount int               // in each language
	rate        int               // the last published value
}

func newClients(t *testing.T, p *cluster.Production) *clients {
	apps := harness.Must[string](t)(filepath.Abs("testdata/apps"))
	library := harness.Must[string](t)(filepath.Abs("../../../../sdk/python"))
	c := &clients{T: t, p: p, host: p.Host("h2"), running: map[string][]*cluster.Daemon{}, commands: map[string]string{
		"go":     fmt.Sprintf("%s=1 %q", goClientEnv, harness.Must[string](t)(os.Executable())),
		"shell":  fmt.Sprintf("sh %q/app.sh", apps),
		"python": fmt.Sprintf("PYTHONPATH=%q python3 -B %q/app.py", library, apps),
		"node":   fmt.Sprintf("node --expose-gc %q/app.mjs", apps),
	}}
	c.readers = map[string]string{
		"go":     c.commands["go"] + " config",
		"python": fmt.Sprintf("PYTHONPATH=%q python3 -B %q/reader.py", library, apps),
		"node":   fmt.Sprintf("node %q/reader.mjs", apps),
	}

	p.Host("laptop").Run(`muster ctl role add apps --for app --services app --prefix apps/
		muster ctl host-group grant fleet --services app --role apps --local-role apps
		muster ctl role add settings
		muster ctl role grant-permission settings read settings/ --prefix
		muster ctl host-group grant fleet --role settings --local-role settings
		muster ctl put apps/limit 0`)
	p.Host("laptop").Run(`muster ctl role add bulletins
		muster ctl role grant-permission bulletins read bulletins/log/ --prefix
		muster ctl role grant-permission bulletins read bulletins/tail
		for cursor in go shell python node; do
			muster ctl role grant-permission bulletins readwrite bulletins/cursors/$cursor
		done
		muster ctl host-group grant fleet --role bulletins --local-role bulletins`)
	c.host.Configure("MUSTER_HTTP_LISTEN=127.0.0.1:8521", "MUSTER_ETCD_LISTEN=127.0.0.1:2379",
		"MUSTER_ETCD_PREFIXES=apps/limit,settings/,/muster/v1/")
	c.host.Stop()
	c.host.Start()
	c.host.Await("muster ctl get apps/limit; curl -f 127.0.0.1:8521/v1/services/web | grep 10.0.0.11")
	c.host.Run(`curl -f 127.0.0.1:8521/v1/openapi.json | jq -e '.paths | has("/v1/agent/services/{id}") and
		.["/v3/kv/range"].post.servers[0].url == "http://127.0.0.1:2379"'`)
	return c
}

func (c *clients) launch(name, command string) *cluster.Daemon {
	d := cluster.NewDaemon(name)
	d.Attach(c.T)
	if err := d.Exec("sh", c.host.Shell(), "exec env MUSTER=http://127.0.0.1:8521 "+command); err != nil {
		c.Fatal(err)
	}
	return d
}

func (c *clients) start(roles ...string) {
	for _, role := range roles {
		for language, command := range c.commands {
			c.running[role] = append(c.running[role], c.launch(language+" "+role, command+" "+role))
		}
	}
}

func (c *clients) log(language, role string) string {
	text, _ := os.ReadFile(c.host.Path("home/" + language + "." + role)) // it may not exist yet
	return string(text)
}

// await waits until each language's log of a role has the text n times.
func (c *clients) await(role, text string, n int) {
	c.Helper()
	defer func() {
		for language := range c.commands {
			if c.Failed() {
				c.Logf("%s.%s ends with:\n%s", language, role, harness.Tail(c.log(language, role)))
			}
		}
	}()

	for language := range c.commands {
		what := fmt.Sprintf("%s.%s has %q %d times", language, role, text, n)
		cluster.Eventually(c.T, 2*time.Minute, 50*time.Millisecond, what, func() bool {
			return strings.Count(c.log(language, role), text) >= n
		})
	}
}

func (c *clients) put(item string) {
	for language := range c.commands {
		c.p.Host("laptop").Await(fmt.Sprintf("muster ctl queue put apps/mail-%s %s --dedup-id %[2]s", language, item))
	}
}

// lengthen prolongs a fault in the long version of the test.
func (c *clients) lengthen(d time.Duration) {
	if *faultsFor > 0 {
		retry.Sleep(c.Context(), d)
	}
}

func (c *clients) changeLimit() {
	c.limit++
	c.p.Host("laptop").Await(fmt.Sprint("muster ctl put apps/limit ", c.limit))
	c.await("watch", fmt.Sprintln("value", c.limit), 1)
}

func (c *clients) checkAllRoles() {
	before := map[string]string{}
	for language := range c.commands {
		before[language] = c.log(language, "lock")
	}

	c.changeLimit()
	c.put(strconv.Itoa(c.limit))
	c.await("work", fmt.Sprintln("done", c.limit), 1)
	c.await("serve", "found 10.0.0.11:", 1)
	c.host.Await("curl -f 127.0.0.1:8521/v1/services/app | jq -e '.instances | length == 4'")

	for language := range c.commands {
		cluster.Eventually(c.T, 2*time.Minute, 50*time.Millisecond, language+" holds its lock", func() bool {
			return c.log(language, "lock") != before[language]
		})
		var tokens []int
		for line := range strings.FieldsSeq(c.log(language, "lock")) {
			tokens = append(tokens, harness.Must[int](c.T)(strconv.Atoi(line)))
		}
		if !slices.IsSorted(tokens) {
			c.Fatalf("%s: the lock had two holders: %v", language, tokens)
		}
	}
}

// whileBusy calls fault while each worker has the item, which must then be completed.
func (c *clients) whileBusy(item string, fault func()) {
	c.host.Run("touch busy")
	c.put(item)
	c.await("work", "start "+item, 1)
	fault()
	c.host.Run("rm -f busy")
	c.await("work", "done "+item, 1)
}

func (c *clients) stopBusyWorkers() {
	workers := c.running["work"]
	c.whileBusy("stop", func() {
		for _, w := range workers {
			w.Signal(c.T, syscall.SIGTERM)
		}
		c.lengthen(4 * time.Second)
		c.host.Run("muster ctl lock apps/done -- sh -c 'rm busy; sleep 1'")
	})
	for _, w := range workers {
		if state := w.Wait(c.T, time.Minute); !state.Success() {
			c.Errorf("a worker ended with %v: %s", state, w.Log())
		}
	}
	for language := range c.commands {
		c.p.Host("laptop").Run(fmt.Sprintf(
			"muster ctl queue stats apps/mail-%s -w json | jq -e '.ready + .working + .delayed == 0'", language))
	}
	c.start("work")
}

func (c *clients) failDependency() {
	c.host.Run("touch down")
	began := time.Now()
	c.put("failing")
	c.await("work", "start failing", 2)
	c.lengthen(10 * time.Second)
	c.host.Run("rm down")
	c.await("work", "done failing", 1)

	for language := range c.commands {
		attempts := strings.Count(c.log(language, "work"), "start failing")
		if least := time.Second<<(attempts-1) - 2*time.Second; time.Since(began) < least {
			c.Errorf("%s made %d attempts in %v", language, attempts, time.Since(began))
		}
	}
}

func (c *clients) restartAgent() {
	var cron *cluster.Daemon
	c.whileBusy("agent", func() {
		cron = c.launch("cron",
			"muster ctl lock apps/cron --min-hold 20s -- sh -c 'echo runs; while test -e busy; do sleep 0.1; done'")
		cron.Await(c.T, time.Minute, "runs")
		c.lengthen(16 * time.Second) // until just before a renewal
		c.host.Stop()
		c.lengthen(15 * time.Second)
		c.host.Start()
		c.lengthen(10 * time.Second)
	})
	if state := cron.Wait(c.T, time.Minute); !state.Success() {
		c.Errorf("the cron job ended with %v: %s", state, cron.Log())
	}
}

func (c *clients) restartMembers() {
	c.whileBusy("members", func() {
		for _, m := range c.p.Members() {
			m.Stop()
			m.Start()
		}
	})
}

func (c *clients) followTopic() {
	laptop := c.p.Host("laptop")
	publish := func(value string) { laptop.Run("muster ctl topic publish bulletins --command-timeout 1m " + value) }
	c.start("subscribe")
	publish("first")
	c.await("subscribe", "got 1", 1)

	c.host.Kill()
	publish("agent")
	c.host.Start()
	c.await("subscribe", "got 2", 1)

	status := laptop.Await(`muster ctl endpoint status --cluster -w json |
		jq -e '.[] | select(.Status.leader == .Status.header.member_id) | .Endpoint'`)
	members := c.p.Members()
	leader := slices.IndexFunc(members, func(m *cluster.Host) bool { return strings.Contains(status, m.URL()) })
	if leader < 0 {
		c.Fatalf("the leader %s is not a member", status)
	}
	members[leader].Kill()
	publish("leader")
	members[leader].Launch()

	// Only the message whose handler is killed is delivered twice.
	c.host.Run("touch slow")
	publish("slow last")
	c.await("subscribe", "got 4", 1)
	for _, d := range c.running["subscribe"] {
		d.Kill()
	}
	c.running["subscribe"] = nil
	c.host.Run("rm slow")
	c.start("subscribe")
	c.await("subscribe", "got 5", 1)

	for _, d := range c.running["subscribe"] {
		d.Kill()
	}
	for language := range c.commands {
		if got := c.log(language, "subscribe"); got != "got 1\ngot 2\ngot 3\ngot 4\ngot 4\ngot 5\n" {
			c.Errorf("%s lost, repeated or reordered messages: %q", language, got)
		}
	}
}

func (c *clients) compact() {
	c.p.Host("laptop").Await(`muster ctl compaction "$(muster ctl put other 1 -w json | jq .header.revision)"`)
	if *faultsFor > 0 {
		c.lengthen(35 * time.Second) // an idle watch asks for the revision every 30 s
		c.host.Stop()
		c.host.Start()
	}
}

func (c *clients) startWithout(members []*cluster.Host) {
	for _, m := range members {
		m.Kill()
	}
	for _, role := range []string{"watch", "serve", "work"} {
		for _, d := range c.running[role] {
			d.Kill()
		}
		c.host.Run("rm *." + role)
		c.start(role)
	}
	c.addReaders()
	c.awaitRate(c.rate, c.readerCount)
	c.await("watch", fmt.Sprintln("value", c.limit), 1)
	c.await("serve", "found 10.0.0.11:", 1)
	for _, m := range members {
		m.Launch()
	}
}
