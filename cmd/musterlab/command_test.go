package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/cmd/internal/bench"
	"github.com/musterhq/muster/internal/testutil/prereq"
)

// lab runs a command and returns what it printed.
func lab(ctx context.Context, args ...string) (string, error) {
	cmd := rootCommand()
	var out bytes.Buffer
	cmd.SetOut(&out)
	cmd.SetErr(&out)
	cmd.SetArgs(args)
	err := cmd.ExecuteContext(ctx)
	return out.String(), err
}

var commandNames = []string{
	"compare", "compare-blocking", "compare-discovery", "compare-dns", "compare-failover", "recipes", "soak-memory",
}

// The commands run in this program, and `muster bench` does not have them, even as hidden commands.
func TestTheLaboratoryCommandsAreRunnableButNotListed(t *testing.T) {
	for _, name := range commandNames {
		if cmd, _, err := rootCommand().Find([]string{name}); err != nil || cmd.Name() != name || !cmd.Runnable() {
			t.Errorf("musterlab %s cannot be run: %v", name, err)
		}
		if cmd, _, _ := bench.Command().Find([]string{name}); cmd.Name() == name {
			t.Errorf("muster bench has the command %s", name)
		}
	}
}

func TestInvalidFlagsAreUsageErrors(t *testing.T) {
	for _, args := range [][]string{
		{"compare"},
		{"compare", "--etcd", "/nonesuch"},
		{"compare", "--etcd", "/bin/sh", "--rounds", "0"},
		{"compare", "--etcd", "/bin/sh", "-w", "fields"},
		{"compare", "--etcd", "/bin/sh", "--parts", "ctl", "--etcdctl", "/nonesuch"},
		{"compare", "--etcd", "/bin/sh", "--parts", "serial", "--etcd-recipes", "/nonesuch"},
		{"compare", "--etcd", "/bin/sh", "--baseline", "/bin/sh"},
		{"compare", "--baseline", "/nonesuch"},
		{"compare-dns"},
		{"compare-dns", "--coredns", "/bin/sh", "--rounds", "0"},
		{"compare-discovery"},
		{"compare-discovery", "--consul", "/bin/sh", "--watchers", "0"},
		{"compare-failover", "--systems", "muster", "--faults", "kill"},
		{"compare-failover", "--etcd-recipes", "/bin/sh", "--faults", "kill"},
		{"compare-failover", "--etcd-recipes", "/bin/sh", "--faults", "kill", "--systems", "consul"},
		{"compare-failover", "--etcd-recipes", "/bin/sh", "--systems", "muster", "--faults", "flood"},
		{"compare-failover", "--etcd-recipes", "/bin/sh", "--systems", "muster", "--faults", "kill", "--members", "2"},
		{"compare-failover", "--etcd-recipes", "/bin/sh", "--systems", "muster", "--faults", "kill", "--rounds", "0"},
		{"soak-memory", "--long-lived", "101"},
		{"soak-memory", "--conns", "10", "--clients", "5"},
		{"soak-memory", "--rate", "-1"},
		{"soak-memory", "--key-size", "2"},
		{"soak-memory", "-w", "xml"},
		{"recipes", "--nonesuch"},
		{"compare-dns", "--coredns", "/bin/sh", "--generator", "/nonesuch"},
	} {
		_, err := lab(t.Context(), append(args, "--muster", "/bin/sh")...)
		if exitCode(err) != 2 {
			t.Errorf("%v: %v, want a usage error", args, err)
		}
	}
}

func TestEveryCommandNeedsTheMusterBinary(t *testing.T) {
	for _, name := range commandNames {
		_, err := lab(t.Context(), name, "--muster", "/nonesuch")
		if exitCode(err) != 2 || !strings.Contains(err.Error(), "--muster") {
			t.Errorf("%s: %v, want a usage error about --muster", name, err)
		}
	}
}

// TestComparisonOfTheProgramWithItself uses the muster binary in place of etcd. The binary emulates
// etcd when it is run under the name "etcd".
func TestComparisonOfTheProgramWithItself(t *testing.T) {
	if program == "" {
		t.Skip("skipped with -short: needs the muster binary")
	}
	dir := t.TempDir()
	etcd, etcdctl := filepath.Join(dir, "etcd"), filepath.Join(t.TempDir(), "etcdctl")
	if err := errors.Join(os.Symlink(program, etcd), os.Symlink(program, etcdctl)); err != nil {
		t.Fatal(err)
	}
	var out, log bytes.Buffer
	c := comparison{
		binaries: map[string]string{kindEtcd: etcd, kindMuster: program}, generator: program,
		rounds: 1, dir: dir, output: "markdown",
		size: sizes{
			keys: 200, puts: 2000, reads: 2000, keepAlives: 1000, watchPuts: 5, million: 1000, objects: 1000,
			clients: 10, perLoad: 20 * time.Millisecond, idle: 20 * time.Millisecond,
		},
		parts: []string{
			partPlain, partSecured, partMillion, partLists, "light", "crowd", partThree, "idle", "footprint",
			partSerial, "peak",
		},
		cores: pin(), log: &log, results: measurements{}, etcdRecipes: buildEtcdRecipes(t),
	}
	c.parts, c.etcdctl, c.size.commands = append(c.parts, partCtl), etcdctl, 1
	cmd := compareCommand()
	cmd.SetOut(&out)
	cmd.SetContext(t.Context())
	if err := c.run(cmd); err != nil {
		t.Fatalf("%v\n%s\n%s", err, out.String(), log.String())
	}
	for _, want := range []string{
		"| put | server CPU a put, µs |", "| linearizable range | server CPU a read, µs |", "| lease keep-alive |",
		"| watch, 1000 watchers of a key |",
		"| put over TLS, as a user | server CPU a put, µs |", "| ctl get | client CPU a command, ms |",
		"| put, one client | wake-ups", "| 500 watches", "a new stream each time | p99",
		"| three members: put", "| an idle member | server CPU", "after a restart, MiB",
		"| three members: lock and unlock, one at a time | p50", "| three members: linearizable read, 1000",
		"| an idle connection |", "peak memory while they are written, MiB",
		"resident memory, MiB", "restart after SIGKILL, ms", "restart after SIGTERM, ms",
		"server CPU of a list streamed, ms", "range limit=100, median, ms", "≤ 0.55", "generator / etcd",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is missing in\n%s", want, out.String())
		}
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 1 {
		t.Errorf("directories were left behind: %v, %v", left, err)
	}
}

func TestTheComparisonWithConsulHasAllItsFigures(t *testing.T) {
	if program == "" {
		t.Skip("skipped with -short: needs the muster binary")
	}
	consul := prereq.Installed(t, "consul/bin/consul")
	out, err := lab(t.Context(), "compare-discovery", "--muster", program, "--consul", consul, "--rounds=1",
		"--instances=50", "--registrations=3", "--questions=500", "--watchers=10", "--changes=2", "-w=markdown")
	if err != nil || strings.Count(out, "\n| ") != 7 || strings.Contains(out, "NaN") {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestConsulAndTheAgentAreComparedByBench(t *testing.T) {
	if program == "" {
		t.Skip("skipped with -short: needs the muster binary")
	}
	consul := prereq.Installed(t, "consul/bin/consul")
	out, err := lab(t.Context(), "compare-blocking", "--muster", program, "--consul", consul, "--rounds=1",
		"--watchers=10", "--changes=2")
	complete := strings.Contains(out, "tell 10 that follow") && strings.Contains(out, "processor time")
	if err != nil || !complete || strings.Contains(out, "NaN") {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestSoakReportsMemoryAndSyncs(t *testing.T) {
	if program == "" {
		t.Skip("skipped with -short: needs the muster binary")
	}
	out, err := lab(t.Context(), "soak-memory", "--muster", program, "--dir", t.TempDir(), "--duration", "1300ms",
		"--conns", "4", "--clients", "40",
		"--key-space-size", "100", "--keep-revisions", "10", "-w", "json")
	var r soakReport
	if err != nil || json.Unmarshal([]byte(out), &r) != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if !r.MemoryOK || r.Live <= 0 || r.Peak < r.Resident || r.Keys < 101 ||
		r.Otherwise.Count == 0 || r.Load.Operations == 0 {
		t.Errorf("report %+v", r)
	}
}
