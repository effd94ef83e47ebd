package ctl

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
)

func TestServiceWaitCountsOnlyHealthyInstances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := membertest.Open(t).Client(t)
		for _, step := range []string{
			`inst web/a 10.0.0.1:80 node=h1 {"version":"1"}`,
			`inst web/b 10.0.0.2:80 node=h2 {"state":"STARTING"}`, "health web/b CRITICAL status 503",
			"inst web/c 10.0.0.3:80 node=h3", `ovr web/c {"admin":"drain"}`,
			`inst web/d 10.0.0.4:80 node=h4 {"state":"DRAINING"}`,
			`inst web/e 10.0.0.5:80 node=h5 {"state":"DRAINING"}`,
			`ovr web/e {"admin":"drain","by":"muster agent drain"}`,
			`inst web/i 10.0.0.10:80 node=h10 {"state":"DRAINING","agent_drained":true}`, `ovr web/i {"admin":"drain"}`,
			`inst web/h 10.0.0.9:80 node=h9 {"state":"DRAINING"}`, `ovr web/h {"admin":"drain"}`,
			"inst web/f 10.0.0.6:80 node=h6", `ovr web/f {"admin":"drain"}`, "health web/f CRITICAL no disk",
			"inst web/g 10.0.0.7:80 node=h7",
			"key " + keyspace.Health + `default/web/g {"status":"PASSING","provisional":["http"]}`,
			"inst job/a", "health job/a WARNING slow",
		} {
			golden.Write(t, client, step)
		}

		for _, c := range []struct {
			wait    serviceWait
			failure string // empty for success
		}{
			{serviceWait{name: "web", count: 1}, ""},
			{serviceWait{name: "job", count: 1}, ""},
			{serviceWait{name: "web", count: 2}, "web has 1 of 2 healthy instances after 1s: b is STARTING"},
			{serviceWait{name: "web", count: 1, version: "1"}, ""},
			{serviceWait{name: "web", count: 1, version: "2"}, `a has the version "1"`},
			{serviceWait{name: "web", count: 1, node: "h2"}, "b is STARTING (status 503)"},
			{serviceWait{name: "web", count: 1, node: "h3"}, ""},
			{serviceWait{name: "web", count: 1, node: "h4"}, "d is DRAINING"},
			{serviceWait{name: "web", count: 1, node: "h5"}, "e is DRAINING"},
			{serviceWait{name: "web", count: 1, node: "h6"}, "f is CRITICAL (no disk)"},
			{serviceWait{name: "web", count: 1, node: "h7"}, "g is SUSPECT"},
			{serviceWait{name: "web", count: 1, node: "h8"}, "no instance is registered"},
			{serviceWait{name: "web", count: 1, node: "h9"}, "h is DRAINING"},
			{serviceWait{name: "web", count: 1, node: "h10"}, ""},
		} {
			c.wait.ns, c.wait.timeout = "default", time.Second
			_, err := c.wait.run(t.Context(), client, time.Second)
			if (err == nil) != (c.failure == "") || (err != nil && !strings.Contains(err.Error(), c.failure)) {
				t.Errorf("%+v: got %v, want %q", c.wait, err, c.failure)
			}
		}
	})
}

func TestServiceWaitAwaitsAnUnknownService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := membertest.Open(t).Client(t)
		done := make(chan error, 1)
		go func() {
			_, err := (&serviceWait{ns: "default", name: "web", count: 1}).run(t.Context(), client, time.Second)
			done <- err
		}()

		golden.Write(t, client, "sleep 5s")
		if len(done) > 0 {
			t.Fatalf("the wait ended early: %v", <-done)
		}
		golden.Write(t, client, "inst web/a 10.0.0.1:80")
		must.Do(t, <-done)
	})
}
