package clients

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

func TestPreloadedGunicornWorkersFollowTheirMaster(t *testing.T) {
	slot.Parallel(t)
	for name, c := range map[string]struct{ class, patchEarly string }{
		"sync":                     {"sync", ""},
		"gevent":                   {"gevent", ""},
		"gevent, patched at first": {"gevent", "1"},
	} {
		t.Run(name, func(t *testing.T) {
			if c.class == "gevent" {
				prereq.File(t, "/usr/lib/python3/dist-packages/gevent/__init__.py")
			}
			r := newReaderScript(t, "gunicorn", "")
			r.env = append(r.env, "PATCH_EARLY="+c.patchEarly)
			stored := r.put("rate", "1")
			addr := cluster.FreeAddrOn(t, "127.0.0.1")
			server := r.start(r.memberURL, "gunicorn", "--preload", "--bind", addr, "--worker-class", c.class,
				"--pythonpath=testdata/apps", "preloaded:app")
			web := &scriptHost{T: t, agentURL: "http://" + addr}
			web.await("/", "rate 1", true)
			r.awaitReport(stored, 0)

			offered := r.offer("2", nil)
			web.await("/", "rate 2", true)
			r.awaitReport(offered, offered)

			// A new worker begins with the offer, and the old one's exit leaves the report alone.
			before := r.reports()
			server.Signal(t, syscall.SIGHUP)
			server.Await(t, time.Minute, "Worker exiting")
			web.await("/", "rate 2", true)
			if after := r.reports(); len(after) != 1 || after[0].ModRevision != before[0].ModRevision {
				t.Errorf("got the reports %v, want only the master's %v", after, before)
			}

			harness.Must[sdk.DeleteResult](t)(r.client.Delete(t.Context(), configrecord.OfferKey("rate")))
			web.await("/", "rate 1", true)
			r.put("rate", "3")
			web.await("/", "rate 3", true)
			if strings.Contains(server.Log(), "muster.py") {
				t.Errorf("the log has an exception:\n%s", server.Log())
			}
			r.stop(server)
		})
	}
}

func TestAForkedChildReturnsToTheStoredValueWhenItsParentEnds(t *testing.T) {
	slot.Parallel(t)
	for _, ending := range []string{"exit", "kill", "exec"} {
		t.Run(ending, func(t *testing.T) {
			r := newReaderScript(t, "python3", "orphan.py")
			stored := r.put("rate", "stored")
			d := r.start(r.memberURL, r.program, r.file, ending)
			r.awaitReport(stored, 0)

			r.offer("offered", nil)
			d.Await(t, time.Minute, "the child used stored offered stored")
			r.put("rate", "last")
			d.Await(t, time.Minute, "the child used stored offered stored last")
			if state := d.Wait(t, time.Minute); !state.Success() {
				t.Errorf("the script ended with %v", state)
			}
		})
	}
}
