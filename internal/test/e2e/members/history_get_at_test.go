package members

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestWhoAndWhenSurviveRestartsOfAllMembers(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 3, "--bcrypt-cost=4")
	i := incident{t, c.Members[0], c.Members[1]}
	for _, command := range []string{
		"user add root:secret", "user grant-role root root", "user add ann:secret", "role add app",
		"role grant-permission app readwrite /app/ --prefix", "user grant-role ann app", "auth enable",
	} {
		i.ctl(strings.Fields(command)...)
	}
	const ann = "--user=ann:secret "
	put := func(value string) (after string) {
		i.ctl(strings.Fields(ann + "put /app/k " + value)...)
		return time.Now().Format(time.RFC3339Nano)
	}
	first := put("one")
	for _, m := range c.Members {
		m.Stop(t)
		m.Start(t)
	}
	second := put("two")
	put("three")
	for _, m := range c.Members {
		m.Kill()
	}
	c.StartAll(t)
	// The address of a write after the last checkpoint is not in the log.
	i.says(ann+"explain key /app/k", `Timeline…"one". [rev 2, by ann@127.0.0.1:…"two". [rev 3, by ann]`)

	socket := "unix://" + filepath.Join(t.TempDir(), "s")
	i.background("agent", "--data-dir=.", "--user=root:secret", "--etcd-listen="+socket)
	get := func(flags string) func() string {
		return func() string {
			r := harness.RunProgram(t, nil, "", harness.Muster,
				strings.Fields("ctl --endpoints="+socket+" "+ann+"get /app/k "+flags)...)
			return r.Stdout + r.Stderr
		}
	}
	i.await("/app/k\none", get("--at="+first))
	i.await("/app/k\ntwo", get("--at="+second))
	i.await("/app/k\ntwo", get("--at=3"))
	i.await("before the cluster was created…can go back to revision 1, or to the time…--from…muster backup restore", get("--at=1h"))
	i.ctl("--user=root:secret", "compaction", "3")
	i.await("Revision 2 is compacted…revision 3…--from", get("--at="+first))
	i.await("Revision 2 is compacted…revision 3…--from", get("--at=2"))
}

func TestGetAtWorksWithAProfile(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	c.Ctl(t, "put", "k", "old")
	then := time.Now().Format(time.RFC3339Nano)
	c.Ctl(t, "put", "k", "new")
	if got := c.Ctl(t, "get", "k", "--at", then) + c.Ctl(t, "get", "k", "--at", "1ns"); got != "k\nold\nk\nnew\n" {
		t.Errorf("got %q", got)
	}
}
