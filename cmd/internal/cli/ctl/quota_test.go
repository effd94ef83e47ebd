package ctl

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestQuotasAreSetEnforcedListedAndRemoved(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1, "--initial-auto-compaction-retention=0", "--bcrypt-cost=4")
	endpoint := cluster.Endpoints()[0]
	expect := func(args string, wantCode int, want string) string {
		t.Helper()
		var out strings.Builder
		code := execute(t.Context(), append([]string{"--endpoints", endpoint}, strings.Fields(args)...), strings.NewReader(""), &out, &out)
		if wantCode >= 0 && code != wantCode || !strings.Contains(out.String(), want) {
			t.Errorf("%s: exit code %d and %q, want %d and %q", args, code, out.String(), wantCode, want)
		}
		return out.String()
	}
	expect("quota list -w json", 0, `{"quotas":[]}`)
	expect("quota set /a/", exitArgs, "needs --bytes, --keys or both")
	expect("quota set /a/ --keys=-1", exitArgs, "invalid --keys")
	expect("quota set /a/ --bytes=", exitArgs, "invalid --bytes")
	expect("put /a/1 value", 0, "OK")
	expect("quota set /a/ --bytes 100MiB", 0, "/a/: 9 B of 100 MiB, 1 of unlimited keys\n")
	expect("quota set /a/ --keys 1", 0, "/a/: 9 B of 100 MiB, 1 of 1 keys\n")
	expect("quota set /a/b --keys 1", exitError, `overlaps the quota on "/a/"`)
	expect("quota set /b/ --bytes 10", 0, "/b/")
	expect("put /b/1 1234", 0, "OK")
	if out := expect("put /a/2 value", exitError, `prefix quota exceeded: "/a/" uses 1 of 1 keys`); strings.Contains(out, "alarm") {
		t.Errorf("got the advice for a full store instead of a full quota: %s", out)
	}
	_, err := cluster.Client().Put(t.Context(), "/a/2", nil)
	if !errors.Is(err, sdk.ErrQuotaExceeded) || !errors.Is(err, sdk.ErrNoSpace) || sdk.IsTransient(err) {
		t.Errorf("the SDK returns %v", err)
	}
	if out := expect("alarm list", 0, ""); out != "" {
		t.Errorf("alarms: %s", out)
	}
	// Doctor's exit code is not checked, because it may report a slow disk on a busy machine.
	out := expect("doctor -w json", -1, `"used_keys":1,"limit_keys":1,"state":"full"`)
	if findings, _, _ := strings.Cut(out, `"quotas"`); strings.Contains(findings, "/a/") || !strings.Contains(out, `"limit_keys":null,"state":"near"`) {
		t.Errorf("doctor: %s", out)
	}
	expect("doctor", -1, "Prefix quotas do not count old revisions or leases")

	resp, err := http.Get("http://" + strings.TrimPrefix(endpoint, "http://") + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	scraped, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	for series, want := range map[string]bool{
		`muster_quota_used_bytes{prefix="/a/"} 9`: true, `muster_quota_limit_keys{prefix="/a/"} 1`: true, `muster_quota_limit_keys{prefix="/b/"}`: false,
	} {
		if strings.Contains(string(scraped), series) != want {
			t.Errorf("metrics contain %s: %t", series, !want)
		}
	}

	for _, args := range []string{
		"user add root:pw", "user grant-role root root", "user add ann:pw", "role add ann", "user grant-role ann ann",
		"role grant-permission ann readwrite /a/ --prefix", "role grant-permission ann readwrite /b/1", "auth enable",
	} {
		expect(args, 0, "")
	}
	if out := expect("--user ann:pw quota list", 0, "/a/"); strings.Contains(out, "/b/") {
		t.Errorf("ann sees a prefix that she may read only in part: %s", out)
	}
	expect("--user ann:pw quota set /a/ --keys 2", exitError, "permission denied")
	expect("--user ann:pw quota remove /a/", exitError, "permission denied")
	expect("--user root:pw quota remove /a/", 0, "Quota on /a/ removed")
	expect("--user root:pw quota remove /a/", exitError, `not found: "/a/"`)
	expect("--user ann:pw put /a/2 value", 0, "OK")
}

func TestScrapeNamesOnlyTheQuotasThatItMayList(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	for _, command := range []string{
		"quota set /acme/ --keys 1", "quota set /mine/ --keys 2", "quota set /zeta/ --keys 3", "put /acme/full x",
		"role add scraper --for metrics", "role set scraper --keep --read /mine/ --read /zeta/part/",
		"user add scraper:pw", "user grant-role scraper scraper",
		"role add auditor --for auditor", "user add auditor:pw", "user grant-role auditor auditor",
		"user add root:pw", "auth enable",
	} {
		r.run("", command, 0)
	}

	hidden := []string{"(hidden 1)", "(hidden 2)", "(hidden 3)"}
	for login, labels := range map[string][]string{
		"":           hidden,
		"root:wrong": hidden,
		"scraper:pw": {hidden[0], "/mine/", hidden[2]},
		"auditor:pw": {"/acme/", "/mine/", "/zeta/"},
		"root:pw":    {"/acme/", "/mine/", "/zeta/"},
	} {
		q, err := http.NewRequestWithContext(t.Context(), http.MethodGet, r.endpoint+"/metrics", nil)
		r.check(err)
		if name, password, ok := strings.Cut(login, ":"); ok {
			q.SetBasicAuth(name, password)
		}
		resp, err := http.DefaultClient.Do(q)
		r.check(err)
		body, err := io.ReadAll(resp.Body)
		r.check(err)
		resp.Body.Close()

		want := []string{fmt.Sprintf("muster_quota_used_keys{prefix=%q} 1\n", labels[0])}
		for i, label := range labels {
			want = append(want, fmt.Sprintf("muster_quota_limit_keys{prefix=%q} %d\n", label, i+1))
		}
		for _, series := range want {
			if !strings.Contains(string(body), series) {
				t.Errorf("the scrape of %q lacks %s", login, series)
			}
		}
		named := strings.Contains(string(body), "acme") || strings.Contains(string(body), "zeta")
		if labels[0] == hidden[0] && named {
			t.Errorf("the scrape of %q names a hidden prefix:\n%s", login, body)
		}
	}
}

func TestDoctorWarnsOfHistoryOnlyWithQuotasAndWithoutCompaction(t *testing.T) {
	one := make([]quotaNote, 1)
	if quotaHistory(nil, []string{"0"}) != nil || quotaHistory(one, []string{"auto"}) != nil || quotaHistory(one, nil) != nil {
		t.Error("got a needless warning")
	}
	if quotaHistory(one, []string{"0", "auto"}) == nil {
		t.Error("got no warning for a member that keeps all history")
	}
}
