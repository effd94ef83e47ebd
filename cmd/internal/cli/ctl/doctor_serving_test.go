package ctl

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestDoctorVouchesOnlyForWhatItHasSeen(t *testing.T) {
	slot.Parallel(t)
	const well, incomplete = "All is well", "No problem was found, but the check was incomplete.\n"
	const stuck, behind = "m3 is running, but does not serve", incomplete + "m3 is catching up"
	broken := status.Error(codes.FailedPrecondition, "it is broken")

	type fault func(p []*fakeMember)
	timeout := func(p []*fakeMember) { p[2].readErr = rpctypes.ErrGRPCTimeout }
	quotas := func(err error) fault { return func(p []*fakeMember) { p[0].quotaErr = err } }
	list := func(body string) fault { return func(p []*fakeMember) { p[0].routes["problems"] = body } }
	reports := func(reads string) fault {
		return func(p []*fakeMember) {
			p[0].routes["overview"] = `{"cluster_id": "7", "members": [
				{"id": "1", "reachable": true, "reads": "serving"}, {"id": "2", "reachable": true, "reads": "serving"},
				{"id": "3", "reachable": true, "reads": "` + reads + `"}]}`
		}
	}
	tunnel := func(p []*fakeMember) {
		for _, m := range p {
			m.ClientURLs = nil
		}
	}
	denied := func(p []*fakeMember) {
		for _, m := range p {
			m.readErr = rpctypes.ErrGRPCPermissionDenied
			m.linkErr, m.quotaErr = m.readErr, m.readErr
		}
	}
	foreign := func(p []*fakeMember) { p[2].cluster = 8 }
	disconnected := func(p []*fakeMember) { p[0].metrics = p[1].metrics }

	var cases sync.WaitGroup // each case waits for scrapeInterval, so they run concurrently
	defer cases.Wait()
	for name, c := range map[string]struct {
		faults []fault
		code   int
		want   string
	}{
		"stuck":          {[]fault{timeout}, 1, stuck},
		"newly stuck":    {[]fault{timeout, reports("serving")}, 1, stuck},
		"ahead":          {[]fault{reports("not_serving")}, 1, stuck},
		"applying":       {[]fault{timeout, func(p []*fakeMember) { p[2].advancing = true }}, 0, behind},
		"snapshot":       {[]fault{timeout, reports("catching_up")}, 0, behind},
		"learner":        {[]fault{timeout, func(p []*fakeMember) { p[2].IsLearner = true }}, 0, well},
		"narrow role":    {[]fault{denied, list(`{"restricted": true}`)}, 0, well},
		"read refused":   {[]fault{func(p []*fakeMember) { p[2].readErr = broken }}, 0, incomplete + "No read"},
		"links":          {[]fault{func(p []*fakeMember) { p[0].linkErr = broken }}, 0, incomplete + "Links"},
		"quotas":         {[]fault{quotas(broken)}, 0, incomplete + "Prefix quotas"},
		"no quota API":   {[]fault{quotas(status.Error(codes.Unimplemented, "unknown"))}, 0, well},
		"services":       {[]fault{list("<html>")}, 0, incomplete + "Services"},
		"stale":          {[]fault{list(`{"stale": true}`)}, 0, incomplete + "Services"},
		"no survey":      {[]fault{list(`{"summary": {"kind": "cluster.unchecked"}}`)}, 0, incomplete},
		"partial survey": {[]fault{list(`{"missing": [{"kind": "missing.read", "text": "x"}]}`)}, 0, incomplete + "x"},
		"tunnel":         {[]fault{tunnel, reports("serving")}, 0, well},
		"tunnel, stuck":  {[]fault{tunnel, reports("not_serving")}, 1, stuck},
		"tunnel, old":    {[]fault{tunnel, reports("")}, 0, incomplete + "No read through m3"},
		"tunnel, blind":  {[]fault{tunnel}, 0, incomplete + "No read"},
		"other cluster":  {[]fault{foreign, disconnected}, 1, "There are two clusters"},
		"wrong URL":      {[]fault{foreign}, 1, "m3 is running, but does not answer at its advertised client URL"},
	} {
		p, serve := newFakeMembers(t)
		p[0].routes = map[string]string{"problems": "{}"}
		for _, f := range c.faults {
			f(p)
		}
		serve()
		cases.Go(func() {
			if code, said := runAt(t, p[0].url, "doctor"); code != c.code || !strings.HasPrefix(said, c.want) {
				t.Errorf("%s: exit code %d, want %d and %q:\n%s", name, code, c.code, c.want, said)
			}
		})
	}
}

func runAt(t *testing.T, endpoints string, args ...string) (code int, said string) {
	out := newScreen()
	flags := []string{"--endpoints", endpoints, "--command-timeout=20s", "--dial-timeout=20s"}
	code = execute(t.Context(), append(flags, args...), nil, out, out)
	return code, out.String()
}

// awaitDoctor repeats the doctor command until it prints text, or until it no longer does.
func awaitDoctor(t *testing.T, endpoints, text string, present bool) (said string) {
	t.Helper()
	err := cluster.Poll(t.Context(), time.Minute, 20*time.Millisecond, func() error {
		if _, said = runAt(t, endpoints, "doctor"); strings.Contains(said, text) != present {
			return fmt.Errorf("doctor at %s says:\n%s", endpoints, said)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return said
}

func TestDoctorReportsCheckpointsWhileTheyFail(t *testing.T) {
	slot.Parallel(t)
	m := cluster.Start(t, 1, "--snapshot-count=2", "--unsafe-no-fsync").Members[0]
	dir := filepath.Join(m.Dir, datadir.Checkpoints)
	if err := os.Rename(dir, dir+".aside"); err != nil {
		t.Fatal(err)
	}
	awaitDoctor(t, m.Client, "The checkpoints of m0 keep failing", true)

	if err := os.Rename(dir+".aside", dir); err != nil {
		t.Fatal(err)
	}
	awaitDoctor(t, m.Client, "keep failing", false)
}

func TestDoctorChoosesNeitherOfTwoClusters(t *testing.T) {
	slot.Parallel(t)
	c := cluster.Start(t, 3, "--unsafe-no-fsync")
	recovered, old, last := c.Members[0], c.Members[1], c.Members[2]
	for _, m := range c.Members {
		m.Stop(t)
	}
	if code, said := runAt(t, recovered.Client, "cluster", "recover", "--data-dir", recovered.Dir); code != 0 {
		t.Fatal(said)
	}
	recovered.Launch(t)
	(&cluster.Cluster{Members: c.Members[:1]}).AwaitServing(t)
	check := func(endpoints ...string) {
		t.Helper()
		said := awaitDoctor(t, strings.Join(endpoints, ","), "There are two clusters", true)
		for _, advice := range []string{"m0 is down", "Start it", "Start them", "Wait", "Remove it", "member replace"} {
			if strings.Contains(said, advice) {
				t.Errorf("doctor at %s says %q:\n%s", endpoints, advice, said)
			}
		}
	}

	old.Launch(t)
	check(old.Client)
	last.Launch(t)
	check(old.Client, recovered.Client)
	check(recovered.Client, old.Client)
	// The old members know it themselves, so it also shows in the console and through a tunnel.
	if _, said := runAt(t, old.Client, "endpoint", "status"); !strings.Contains(said, "leads to another cluster") {
		t.Errorf("endpoint status: %s", said)
	}

	recovered.Kill()
	awaitDoctor(t, old.Client, "Start it", true)
}
