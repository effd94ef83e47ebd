package ctl

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// A holdRig is a jobRig that runs "muster ctl" instead of etcdctl.
type holdRig struct{ jobRig }

func (r holdRig) start(args, script string) *running {
	return startCommand(r.T, Command(), r.endpoint, strings.NewReader(""), jobWords(args, script)...)
}

func (r holdRig) run(args, script string, code int, want string) {
	r.Helper()
	r.expect(r.start(args, script), args, code, want)
}

// output returns what ctl prints.
func (r holdRig) output(args string) string {
	r.Helper()
	c := r.start(args, "")
	if c.wait() != 0 {
		r.Fatalf("%s: %q", args, c.err)
	}
	return c.out.String()
}

// awaitKeys waits until there are n keys under name.
func (r holdRig) awaitKeys(name string, n int) {
	r.Helper()
	cluster.Eventually(r.T, testTimeout, 50*time.Millisecond, fmt.Sprint(name, " has ", n, " keys"), func() bool {
		return len(strings.Fields(r.output("get --prefix --keys-only "+name+"/"))) == n
	})
}

// explains checks that the summary of a lock contains want, and that the report blames a holder or
// waiter only if want does.
func (r holdRig) explains(args, want string) {
	r.Helper()
	report := r.output("explain lock " + args)
	summary, _, _ := strings.Cut(report, "Timeline")
	if !strings.Contains(summary, want) || strings.Contains(report, " lost ") != strings.Contains(want, " lost ") {
		r.Errorf("explain lock %s: want %q in the summary of\n%s", args, want, report)
	}
}

func TestExplainShowsHowARunEnded(t *testing.T) {
	slot.Parallel(t)
	member := mustertest.Start(t, 1).Endpoints()[0]
	for name, test := range map[string]func(holdRig){
		"each recipe records the exit code, and leaves no key": func(r holdRig) {
			for _, command := range []string{"lock a", "lock b/", "elect c host", "semaphore d --permits 2"} {
				name := strings.Fields(command)[1]
				for script, code := range map[string]int{"true": 0, "exit 3": 3, "kill -9 $$": 137} {
					r.run(command, script, code, "")
					r.run("get --prefix --count-only -w fields "+name[:1]+"/", "", 0, `"Count" : 0`)
					r.explains(name, fmt.Sprintf("finished its run with exit code %d,", code))
				}
			}
		},
		"the end of --min-hold is no loss": func(r holdRig) {
			r.run("lock nightly --min-hold 2s", "exit 3", 3, "")
			r.awaitKeys("nightly", 0)
			r.explains("nightly", "exit code 3,")

			r.run("lock hourly --min-hold 1h", "true", 0, "")
			r.explains("hourly", "stays taken until")
			r.explains("hourly", "exit code 0,")
		},
		"a job outlasts --min-hold": func(r holdRig) {
			job := r.start("lock long --min-hold 1s", quitter)
			job.awaitOutput("ready")
			cluster.Eventually(r.T, testTimeout, 50*time.Millisecond, "the timer has expired", func() bool {
				return !strings.Contains(r.output("get --prefix --keys-only long/"), "-0000000000000000")
			})
			job.interrupt()
			job.wait()
			r.explains("long", "was stopped by a signal. Its command exited with code 0.")
		},
		"a killed holder is reported after --min-hold": func(r holdRig) {
			cmd, job, _ := r.onTerminal("lock killed --ttl 3 --min-hold 4s", quitter, nil)
			job.awaitOutput("ready")
			cmd.Process.Kill()
			cmd.Wait()
			r.awaitKeys("killed", 0)
			r.explains("killed", " lost the lock because its lease expired")
		},
		"etcdctl writes no marker": func(r holdRig) {
			r.jobRig.run("lock plain", "true", 0, "")
			if report := r.output("explain lock plain"); strings.Contains(report, "exit code") {
				r.Errorf("got an exit code in\n%s", report)
			}
		},
		"a command does not start": func(r holdRig) {
			r.run("lock typo --min-hold 1h ./no-such-program", "", exitError, "could not be started")
			r.explains("typo", "could not start its command")
			r.run("lock typo --no-wait", "true", 0, "")
		},
		"a leader is named by its value, and a permit is not": func(r holdRig) {
			for _, command := range []string{"elect primary db-1", "semaphore pool --permits 2"} {
				job := r.start(command, quitter)
				job.awaitOutput("ready")
				defer job.wait()
				defer job.interrupt()
			}
			r.explains("primary", `primary is held by "db-1" (127.0.0.1:`)
			r.run("explain lock", "", 0, `primary, election, 1, 0, "db-1" (127.0.0.1:`)
			r.run("explain lock pool", "", 0, "pool is held by 127.0.0.1:")
		},
		"a refused marker changes nothing else": func(r holdRig) {
			r.run("quota set full/ --keys 1", "", 0, "")
			for _, code := range []int{0, 3} {
				r.run("lock full --no-wait", fmt.Sprint("exit ", code), code, "")
				r.explains("full", "The connection that took the lock also ended it")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			test(holdRig{jobRig{t, member}})
		})
	}
}

func TestARunIsExplainedTrulyAfterAnyCompaction(t *testing.T) {
	slot.Parallel(t)
	r := holdRig{jobRig{t, mustertest.Start(t, 1, "--bcrypt-cost=4").Endpoints()[0]}}
	for _, command := range []string{
		"user add root:pw", "user grant-role root root", "user add cron:pw", "role add cron",
		"role grant-permission cron readwrite job/ --prefix", "user grant-role cron cron", "auth enable",
	} {
		r.output(command)
	}
	r.run("--user cron:pw lock job --min-hold 1s", "exit 3", 3, "")
	r.run("--user cron:pw lock job --timeout 1m", "exit 4", 4, "")
	r.explains("job --user cron:pw", "exit code 4,")

	for rev := 2; r.start(fmt.Sprint("--user root:pw compaction ", rev), "").wait() == 0; rev++ {
		r.explains("job --user cron:pw", "job is free")
	}
	r.explains("job --user cron:pw", "no trace")
}

func TestTimeoutLimitsOnlyTheWait(t *testing.T) {
	slot.Parallel(t)
	c := mustertest.Start(t, 1)
	r := holdRig{jobRig{t, c.Endpoints()[0]}}
	for _, command := range []string{"lock a", "elect b host", "semaphore c --permits 1"} {
		name := strings.Fields(command)[1]
		holder := r.start(command+" --timeout 1ns", quitter)
		holder.awaitOutput("ready")

		for _, limit := range []string{"1ns", "200ms"} {
			r.run(command+" --timeout "+limit, "true", exitLocked, "still held by another client")
			got, err := c.Client().Get(t.Context(), name+"/", sdk.WithPrefix())
			if err != nil || len(got.KVs) != 1 {
				t.Errorf("%s: got the keys %v, %v; want only the holder's", command, got.KVs, err)
			}
		}

		waiter := r.start(command+" --timeout 1h", "exit 7")
		r.awaitKeys(name, 2)
		holder.interrupt()
		if first, second := holder.wait(), waiter.wait(); first != 0 || second != 7 {
			t.Errorf("%s: got the exit codes %d and %d, want 0 and 7", command, first, second)
		}
		r.run(command+" --timeout 200ms", "sleep 0.4; echo done", 0, "done")
		r.run(command+" --timeout=-1s", "true", exitArgs, "negative")
	}
	for _, args := range []string{"lock a --no-wait", "lock a --min-hold 1m", "elect b -l"} {
		r.run(args+" --timeout 1s", "", exitArgs, "cannot be combined")
	}
}

func TestTimeoutLimitsTheCampaignAfterALoss(t *testing.T) {
	slot.Parallel(t)
	r := holdRig{jobRig{t, mustertest.Start(t, 1).Endpoints()[0]}}
	first := r.start("elect primary first --timeout 200ms", `echo $ETCD_LOCK_KEY ready; exec sleep 600`)
	first.awaitOutput("ready")
	second := r.start("elect primary second", quitter)
	r.awaitKeys("primary", 2)

	r.output("del " + strings.Fields(first.out.String())[0])
	if code := first.wait(); code != exitLocked {
		t.Errorf("got the exit code %d with %q, want %d", code, first.err, exitLocked)
	}
	second.awaitOutput("ready")
	second.interrupt()
	second.wait()
}

func TestTimeoutDoesNotReportAnOutageAsATakenLock(t *testing.T) {
	slot.Parallel(t)
	c := mustertest.Start(t, 1)
	r := holdRig{jobRig{t, c.Endpoints()[0]}}
	holder := r.start("lock a --ttl 3", quitter)
	holder.awaitOutput("ready")
	waiter := r.start("lock a --ttl 3 --timeout 2s --command-timeout 1s", "true")
	r.awaitKeys("a", 2)

	c.Kill(0)
	for _, command := range []string{"lock a", "elect b host", "semaphore c --permits 1"} {
		r.run(command+" --timeout 100ms --command-timeout 200ms", "true", exitError, "no member answered")
	}
	if code := waiter.wait(); code != exitError {
		t.Errorf("got the exit code %d with %q, want %d", code, waiter.err, exitError)
	}
	holder.wait()
}

// After its limit, a waiter must not wait for a frozen member once for each request of its clean-up.
func TestTimeoutGivesUpOnAFrozenMember(t *testing.T) {
	slot.Parallel(t)
	c := mustertest.Start(t, 1)
	r := holdRig{jobRig{t, c.Endpoints()[0]}}
	holder := r.start("lock a --ttl 60", quitter)
	holder.awaitOutput("ready")
	defer holder.wait()
	defer holder.interrupt()
	waiter := r.start("lock a --ttl 60 --timeout 2s --command-timeout 500ms", "true")
	r.awaitKeys("a", 2)

	c.Pause(0)
	defer c.Resume(0)
	if code := waiter.wait(); code != exitError || strings.Contains(waiter.err.String(), "still retrying") {
		t.Errorf("got the exit code %d with %q; want %d, and an abandoned revocation", code, waiter.err, exitError)
	}
}
