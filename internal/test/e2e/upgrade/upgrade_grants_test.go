package upgrade

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

// checkUnixGrants upgrades c, whose only member runs the release old and has the group fleet. A
// grant to a Unix user must wait for the last member, and then outlast that release's programs.
func checkUnixGrants(t *testing.T, c *harness.ManagedCluster, old string) {
	oldCtl := func(args ...string) string {
		t.Helper()
		r := harness.RunProgram(t, c.Environ(), "", old, append([]string{"ctl", "--profile=default"}, args...)...)
		if r.Code != 0 {
			t.Fatalf("the earlier ctl %s: exit code %d\n%s%s", args, r.Code, r.Stdout, r.Stderr)
		}
		return r.Stdout
	}
	if strings.Contains(oldCtl("host-group", "grant", "--help"), "--unix-user") {
		t.Skip("the last release has grants to Unix users")
	}
	file := harness.WriteFile(t, "old.yaml", oldCtl("settings"))

	c.Binary = ""
	first, second := c.Members[0], c.NewMember(t)
	c.Launch(t, second, append(harness.ListenFlags(second), "--enroll-file="+c.TokenFile(t, "--for=member"))...)
	second.AwaitReady(t)

	const grant = "host-group grant fleet --services web --local-role shop --unix-user www"
	apply := "apply --yes " + harness.WriteFile(t, "new.yaml",
		"version: 1\nhost-groups: {fleet: {services: big, unix-users: {www: {services: web}}}}\nend: true\n")
	for _, m := range c.Members {
		for _, command := range []string{grant, apply} {
			r := c.TryCtl(t, append(strings.Fields(command), "--endpoints="+m.URL(m.Client))...)
			if r.Code == 0 || !strings.Contains(r.Stderr, "all members have to run this release first") {
				t.Errorf("%s at %s: exit code %d\n%s%s", command, m.Name, r.Code, r.Stdout, r.Stderr)
			}
		}
	}
	harness.WantText(t, c.Ctl(t, "host-group", "list"), "services=big\n")

	first.Stop(t)
	c.Launch(t, first)
	first.AwaitReady(t)
	c.AwaitOutput(t, func(string) bool { return true }, strings.Fields(grant)...)

	oldCtl("apply", "--yes", "--prune", file)
	oldCtl("host-group", "set", "fleet", "--services=big")
	oldCtl("role", "holders")
	harness.WantText(t, oldCtl("host-group", "list"), "services=big,web")
	harness.WantText(t, c.Ctl(t, "host-group", "list"), "unix-user=www(services=web local-roles=shop)")

	// The earlier program sees no holder of this role, which its file lacks.
	c.Run(t, "role add jobs --for app", "host-group grant fleet --local-role jobs --unix-user cron")
	r := harness.RunProgram(t, c.Environ(), "", old, "ctl", "--profile=default", "apply", "--yes", "--prune", file)
	harness.WantText(t, r.Stderr, "host-group withdraw fleet --local-role jobs --unix-user cron")
	harness.WantText(t, c.Ctl(t, "host-group", "list"), "unix-user=cron(local-roles=jobs)")

	// An earlier agent opens a profile with grants, and gets them from the members again.
	h := harness.NewEnrolledHost(t, harness.HostWithWeb+"node-name: h1\n")
	h.Run(t, nil, "--enroll-file", c.TokenFile(t, "--for=agent", "--group=fleet"))
	harness.AwaitAddresses(t, h.DNS, harness.WebName, "10.0.0.7")
	h.Stop(t)
	h.Start(t, old, first.URL(first.Client))
	c.Run(t, "host-group grant fleet --services pay --unix-user pay")
	h.AwaitStatus(t, "services: big,pay,web;")
}
