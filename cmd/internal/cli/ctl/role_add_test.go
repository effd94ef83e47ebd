package ctl

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestRoleAddSaysWhatItDid(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	r.run("", "role add shop --for app", 0, "Role shop created")
	r.run("", "role add shop --for app", 0, "Role shop unchanged")
	r.run("", "role add shop --for app --services web", 0, "Role shop changed")
	r.run("", "role set shop --for app --services web", 0, "Role shop unchanged")

	r.run("", "user add ann:pw", 0)
	r.run("", "user grant-role ann shop", 0)
	r.run("", "role add shop --for app --services web -w json", 0, `"changed":false`)
	r.run("", "role add review --for auditor -w json", 0, `"created":true`)
	r.run("", "role add review --for auditor -w fields", 0, `"Changed" : false`)
	r.run("", "role add root --for viewer", exitArgs, "all rights")

	// Without rights, the command is etcdctl's.
	r.run("", "role add empty", 0, "Role empty created")
	r.run("", "role add empty", exitError, "role name already exists")
}

func TestRoleAddNeitherWithdrawsNorWidensAHeldRole(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	r.run("", "user add ann:pw", 0)
	rights := func(role string) string {
		c := r.start("", "role get "+role)
		r.expect(c, 0)
		return c.out.String()
	}

	for _, c := range []struct {
		role, has, asked string
		held             bool
		kept             string // a right that only --keep leaves
	}{
		{"narrower", "--for viewer", "--for viewer --prefix public/", true, "- read all keys"},
		{"unheld", "--for viewer", "--for viewer --prefix public/", false, "- read all keys"},
		{"wider", "--for metrics", "--for metrics --config app/", true, ""},
		{"weaker", "--publish app/", "--config app/", false, "- write app/"},
		{"auditor", "--for auditor", "--for app --services a,b", true, "- list everyone's rights"},
		{"exact", "--for metrics", "--for metrics", true, "- only write the key one"},
	} {
		r.run("", "role add "+c.role+" "+c.has, 0)
		if c.role == "exact" {
			r.run("", "role grant-permission exact write one", 0)
		}
		holders := "Holders: none"
		if c.held {
			r.run("", "user grant-role ann "+c.role, 0)
			holders = "Holders: user ann"
		}

		before, add := rights(c.role), "role add "+c.role+" "+c.asked
		refused := r.start("", add)
		withdraws := "which withdraws nothing:"
		if right, ok := strings.CutPrefix(c.kept, "- "); ok {
			withdraws = `"` + right
		}
		r.expect(refused, exitError, holders, withdraws)
		if after := rights(c.role); after != before {
			t.Errorf("%s changed the role from\n%s\nto\n%s", add, before, after)
		}

		var commands []string
		for line := range strings.Lines(refused.err.String()) {
			if command, ok := strings.CutPrefix(line, "  etcdctl role set "); ok {
				commands = append(commands, "role set "+command)
			}
		}
		if len(commands) != 2 {
			t.Fatalf("%s: want two commands in:\n%s", add, refused.err)
		}
		r.run("", commands[1], 0)
		r.run("", commands[0], 0, c.kept, "!+ read /", "!+ write /")
		r.run("", add, 0, "unchanged")
	}
}
