package hosts

import (
	"fmt"
	"testing"
)

func TestStoppingABusyWorkerLosesNothing(t *testing.T) {
	withMachine(t, func(m *machine) {
		m.install()
		m.Ctl("role", "add", "jobs", "--for", "app", "--prefix", "jobs/")
		m.Ctl("host-group", "grant", "fleet", "--local-role", "jobs", "--unix-user", "root")
		m.enrollAgent("")
		const work = "; touch /tmp/started; sleep 3; echo $MUSTER_ITEM >> /srv/sent"
		m.add("/srv/quits", "trap 'exit 0' TERM"+work)
		m.add("/srv/finishes", "trap '' TERM"+work)

		for i, c := range []struct {
			killMode, args string
			sent           int
		}{
			{"mixed", "-- sh /srv/quits", 1},
			{"control-group", "--trust-exit-code -- sh /srv/finishes", 1},
			{"control-group", "-- sh /srv/quits", 1},
			{"control-group", "-- sh /srv/finishes", 2},
		} {
			name := fmt.Sprint("worker", i)
			m.Ctl("queue", "put", "jobs", name)
			m.addUnit(name, m.block("docs/guides/shell.md", "Stopping a worker", 1,
				"take mail", "take jobs", "mixed", c.killMode, "-- /usr/local/bin/send-mail", c.args))
			m.eventually("rm /tmp/started")
			m.run("systemctl restart " + name)
			m.eventually("muster ctl queue stats jobs | xargs | grep 'ready: 0 working: 0 delayed: 0 dead: 0'")
			m.run(fmt.Sprintf("systemctl stop %s; cat /srv/sent; test $(grep -c %[1]s /srv/sent) = %d", name, c.sent))
			if repeated := i > 1; repeated {
				m.run("rm /tmp/started; journalctl -u " + name + " | grep KillMode=mixed")
			}
			m.run("test ! -e /tmp/started")
		}
	})
}
