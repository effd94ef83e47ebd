package ctl

import (
	"errors"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestDoctorListsServiceProblemsAndFailsOnlyIfAsked(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1, "--unsafe-no-fsync")
	in := registry.Instance{
		NS: "default", Svc: "web", ID: "a", Endpoints: []registry.Endpoint{{Addr: "127.0.0.1", Port: 80}},
	}
	health := registry.Health{Status: registry.StatusCritical, Reason: "503 no \x1b[2Jdatabase"}
	if _, err := cluster.Client().Txn(t.Context(), sdk.Txn{Then: []sdk.Op{
		sdk.OpPut(in.Ref().InstanceKey(), in.Encode()), sdk.OpPut(in.Ref().HealthKey(), health.Encode()),
	}}); err != nil {
		t.Fatal(err)
	}
	var cases sync.WaitGroup // each case waits for scrapeInterval, so they run concurrently
	defer cases.Wait()
	for args, c := range map[string]struct {
		code int
		want string
	}{
		"doctor":            {0, `(?s)^The cluster itself is working.*: 1\.\nThe service web is down.*Critical, at least since 20.*503 no .*database\n.*service show web`},
		"doctor --services": {1, "The service web is down"},
		"doctor -w json":    {0, `^\{"findings":\[\],.*"problems":\[\{"id":"service_down/web",`},
		"doctor -w fields":  {0, `^"Warning" : "The service web is down.*\n"Kind" : "service_down"`},
	} {
		cases.Go(func() {
			var out, errOut strings.Builder
			code := execute(t.Context(), append([]string{"--endpoints", cluster.Endpoints()[0]}, strings.Fields(args)...), nil, &out, &errOut)
			if got := out.String(); code != c.code || !regexp.MustCompile(c.want).MatchString(got) || strings.Contains(got, "All is well") || strings.Contains(got, "\x1b") {
				t.Errorf("%s: exit code %d:\n%s%s", args, code, got, &errOut)
			}
		})
	}
}

func TestDoctorFailsWithServicesFlagIfItCannotCheckThem(t *testing.T) {
	slot.Parallel(t)
	p, serve := newFakeMembers(t)
	serve()
	var out, errOut strings.Builder
	code := execute(t.Context(), []string{"--endpoints", p[0].url, "doctor", "--services", "-w", "json"}, nil, &out, &errOut)
	if code != 1 || strings.Contains(out.String(), "problems") || !strings.Contains(errOut.String(), "were not checked") {
		t.Errorf("exit code %d: %s%s", code, &out, &errOut)
	}
}

func TestDoctorPrintsEachProblemOnce(t *testing.T) {
	entry := func(kind problem.Kind, id string) problem.Problem {
		return problem.Problem{ID: id, Kind: kind, Problem: phrase.Phrase{Text: "listed " + id}}
	}
	list := func(problems ...problem.Problem) inspect.Problems { return inspect.Problems{Problems: problems} }
	silent, store := entry(problem.Cluster, "cluster/silent/m2"), entry(problem.Quota, problem.StoreQuotaID)
	link, quota := entry(problem.LinkStale, "link_stale/eu"), entry(problem.Quota, "quota/prefix/a")
	staleLink := copyFindings([]linkstate.Copy{{DC: "eu"}}, link.Since)
	fullQuota := []quotaNote{{warning: &finding{Problem: "a is full", id: quota.ID}}}
	for name, c := range map[string]struct {
		diagnosis
		list         inspect.Problems
		err          error
		want, absent string
	}{
		"healthy":                  {want: "All is well", absent: "checked"},
		"trouble found twice":      {diagnosis: diagnosis{Findings: []finding{{Problem: "m2 is down"}}}, list: list(silent, store), want: "m2 is down", absent: "listed"},
		"trouble seen by a member": {diagnosis: diagnosis{Findings: staleLink}, list: list(silent), want: "listed cluster/silent/m2", absent: "All is well"},
		"link found twice":         {diagnosis: diagnosis{Findings: staleLink}, list: list(link), want: "data centre eu", absent: "listed"},
		"quota found twice":        {diagnosis: diagnosis{Quotas: fullQuota}, list: list(quota), want: "attention: 1.\na is full", absent: "listed"},
		"quota at etcd": {
			diagnosis: diagnosis{Quotas: fullQuota}, err: errNoRoute, want: "is etcd", absent: "All is well",
		},
		"failed request": {err: errors.New("timed out"), want: "were not checked: timed out", absent: "listed"},
		"no quorum": {
			list: inspect.Problems{Head: inspect.Head{Stale: true}}, want: "last known state", absent: "listed",
		},
		"narrow role": {
			list: inspect.Problems{Restricted: true}, want: "that your roles may read", absent: "listed",
		},
	} {
		c.summary = "All is well"
		c.addProblems(c.list, c.err)
		var out strings.Builder
		if err := newText(&out, false).print("simple", c.diagnosis); err != nil || !strings.Contains(out.String(), c.want) || strings.Contains(out.String(), c.absent) {
			t.Errorf("%s: %v\n%s", name, err, &out)
		}
	}
}
