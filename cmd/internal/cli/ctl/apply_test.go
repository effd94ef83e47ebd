package ctl

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

func newApplyRig(t *testing.T) *syncRig {
	cluster := mustertest.Start(t, 1, "--bcrypt-cost=4")
	return &syncRig{T: t, endpoint: cluster.Endpoints()[0], client: cluster.Client()}
}

// apply runs "apply" on a file whose second line begins the sections.
func (r *syncRig) apply(sections, flags string, wantCode int, want ...string) {
	r.Helper()
	r.input = "version: 1\n" + sections + "\nend: true\n"
	r.run(r.Context(), "apply - "+flags, wantCode, want...)
}

// requireNoChange fails if do changes a key or a setting.
func (r *syncRig) requireNoChange(do func()) {
	r.Helper()
	state := func() string { return r.ok("settings") + r.ok("auth status") + r.ok("get none -w json") }
	before := state()
	do()
	if after := state(); after != before {
		r.Fatalf("the state changed from\n%s\nto\n%s", before, after)
	}
}

func TestAMistakeInASettingsFileChangesNothing(t *testing.T) {
	slot.Parallel(t)
	r := newApplyRig(t)
	r.ok("user add bob --no-password")
	r.apply("roles: {old: {}}\nholders: {bob: old}\nquotas: {a/: {keys: 1}}", "--yes", 0, "Applied 3 changes")

	const valid = "roles: {new: {read: x}}\nservices: {web: {lb: rr}}\n"
	r.requireNoChange(func() {
		r.apply(valid, "", 0, "create role new", "To apply 2 changes")
		r.apply(valid, "--check --yes", exitArgs)
		r.run(r.Context(), "role add new --for viewer -w table", exitFeature, "table")
		r.apply(valid+"holders: {bob: [nwe]}", "--yes", exitInput, `line 4: holders: bob: the role "nwe"`)
		r.apply(valid+"host-groups: {g: {local-role: root}}", "--yes", exitInput, "line 4", "cannot be local roles")
		r.apply(valid+"host-groups: {g: {}}", "--yes", exitError, "enrollment is not set up")
		r.apply(valid+"quotas: {b: {}, b/: {}}", "--yes", exitInput, "line 4", "overlaps")
		r.apply(valid+"quotas: {a/b: {}}", "--yes -w json", exitError, "--prune", `"changed":false`)
		r.apply(valid+"dc: eu", "--yes", exitInput, "this cluster has no name")
		r.apply(valid, "--prune --yes", exitError, "old cannot be pruned while it has holders (bob)")
		r.apply(valid, "--prune --check", exitDrift, "old cannot be pruned")
		for _, name := range []string{"bbo", "Bob", "bo", "boob", "nob"} {
			r.apply("holders: {"+name+": old}", "--prune --yes", exitError, "line 2: "+name+" does not exist, and bob")
		}
		r.apply("holders: {ben: old}", "--prune", 0, "ben is skipped", "To apply 1 change")
	})

	r.ok("dc name us")
	r.requireNoChange(func() {
		r.apply(valid+"dc: eu", "--yes", exitInput, "this cluster is us")
		r.apply(valid, "--yes", exitInput, "add 'dc: us'")
	})
	r.apply(valid+"dc: us\nholders: {eve: new}\nquotas: {a/b: {}}", "--prune --yes", 0, "eve is skipped")
	r.input = r.ok("settings -w json")
	r.ok("apply - --check")

	r.ok("role grant-permission new read \xff")
	r.run(r.Context(), "settings -w json", exitError, "not UTF-8")
}

func TestARunningServiceIsGuardedHoweverItsRoleGoes(t *testing.T) {
	slot.Parallel(t)
	r := newApplyRig(t)
	r.ok("user add ann --no-password")
	r.ok("user add bob --no-password")
	const pay = "roles: {pay: {for: app, services: pay}}\n"
	r.apply(pay+"holders: {ann: pay, bob: pay}", "--yes", 0)
	r.put("{}", "/muster/v1/inst/default/pay/1")

	r.requireNoChange(func() {
		for _, file := range []string{
			"roles: {pay: {for: app}}",
			"roles: {new: {for: app}}\nholders: {ann: new, bob: new}",
			pay + "holders: {}",
		} {
			r.apply(file, "--prune --yes", exitError, "role pay would lose services that have instances (pay)")
		}
	})
	const doubt = "lose the right to register pay"
	r.apply("roles: {new: {for: app, services: pay}}\nholders: {ann: new}", "--prune --yes", 0, doubt)
	r.apply("holders: {bob: new}", "--prune --yes", 0, doubt)
	r.apply(pay+"holders: {bob: pay}", "--prune --yes -w json", 0, `"warnings":[]`)
	r.apply("roles: {}\nholders: {}", "--prune --yes --force", 0)
}

func TestApplyRespectsOtherWriters(t *testing.T) {
	slot.Parallel(t)
	r := newApplyRig(t)
	const file = "roles: {}\nholders: {}\nservices: {web: {lb: rr}}\ndns: {db.example.org: {A: 10.0.0.5}}"
	r.ok("service set web --protect-threshold 0.5")
	r.ok("quota set a/ --keys 1")
	r.ok("dc admit eu")
	r.ok("dc admit eu --writer")
	r.ok("role add link-shortener --for app")
	r.put(`{"host":"10.0.0.6"}`, "/skydns/org/example/db/1a2b", "/skydns/org/example/other")

	r.apply(file, "--yes", 0, "not in the file: service web")
	r.ok("settings", "lb: rr\n    protect-threshold: 0.5")
	r.requireNoChange(func() {
		r.apply(file, "--yes -w json", 0, `"changed":false,"drift":true`)
		r.apply(file, "--check", exitDrift, "protect-threshold")
	})

	r.put(`{"host":"10.0.0.5"}`, "/skydns/org/example/db/@a-00")
	r.apply(file, "--prune --yes", 0, "delete role link-shortener", "- protect-threshold", "Applied 3 changes")
	r.apply(file, "--check", 0)
	r.ok("settings", "link-eu: [link-eu]", "copy-eu: [copy-eu]", "a/:")
	r.ok("dns list", "db/1a2b", "example/other", "\ndb.example.org. A 10.0.0.5")
}

func TestSetCommandsSkipEqualValues(t *testing.T) {
	slot.Parallel(t)
	r := newApplyRig(t)
	for _, c := range []struct{ first, equal, other, output string }{
		{"service set db --lb rr --reason x", "service set DB --lb rr", "service set db --lb rr --reason y", ": set"},
		{"dns set a.org TXT x y", "dns set A.org. txt y x", "dns set a.org TXT x y --ttl 5", "2 set"},
		{"quota set a/ --keys 1 --bytes 1KiB", "quota set a/ --bytes 1024", "quota set a/ --keys 0", "0 B of 1 KiB"},
	} {
		r.requireNoChange(func() { r.ok(c.first+" --dry-run", "would be created") })
		r.ok(c.first+" -w json", `"changed":true`)
		r.requireNoChange(func() {
			r.ok(c.first, c.output, "unchanged")
			r.ok(c.equal+" -w json", `"changed":false`)
			r.ok(c.other+" --dry-run -w fields", `"Changed" : true`)
		})
		r.ok(c.other+" -w json", `"changed":true`)
		r.ok(c.other+" -w json", `"changed":false`)
	}
	r.run(t.Context(), "dns set a.org CNAME b.org --dry-run", exitError, "cannot have both")
	r.run(t.Context(), "quota set a/b --keys 1 --dry-run", exitError, "overlaps")
	r.run(t.Context(), "service set web --lb best --dry-run", exitArgs, "is unknown")
}

func TestImportCheckReportsADifferenceByItsExitCode(t *testing.T) {
	slot.Parallel(t)
	r := newApplyRig(t)
	r.put("1", "/shop/a")
	r.input = r.ok("export /shop/")
	r.put("2", "/shop/b")
	r.ok("import - --check", "Nothing to do")

	r.requireNoChange(func() {
		got, want := r.run(t.Context(), "import - --prune --check", exitDrift), r.ok("import - --prune")
		want = strings.Replace(want, "    - 2\n", "", 1) // only the preview quotes values
		if got != want || !strings.Contains(got, "delete /shop/b") {
			t.Errorf("got\n%s\nwant\n%s", got, want)
		}
		r.run(t.Context(), "import - --prune --check --yes", exitArgs)
	})
}

func TestOnlyAStrictCheckFailsForDisabledAuthentication(t *testing.T) {
	slot.Parallel(t)
	r := newApplyRig(t)
	for _, file := range []string{"holders: {}", "services: {}"} {
		r.apply(file, "--check", 0, "Warning: authentication is disabled")
		r.apply(file, "--check --strict", exitDrift, "authentication is disabled")
		r.apply(file, "--check --strict -w json", exitDrift, `"changed":false,"drift":true`, `"outside":["auth`)
		r.apply(file, "--strict", exitArgs, "needs --check")
	}
}
