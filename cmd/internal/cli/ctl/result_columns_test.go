package ctl

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/cmd/internal/support/columns"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/checkreason"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

// sampleLists returns each list with one row, which has the given name and prose.
func sampleLists(name, prose string) map[string]columns.Table {
	now := time.Now()
	earlier, later := now.Add(-3*time.Hour), now.Add(30*24*time.Hour)
	rights := rightsRow{Roles: []string{"reader"}, Services: []string{"web", "pay.shop", "search.shop"}}
	var releases releasesResult
	member, _ := json.Marshal(map[string]any{"ID": "8e9e05c52164694d", "Name": name, "Release": "0.9.0"})
	_ = json.Unmarshal(fmt.Appendf(nil, `{"members":[%s]}`, member), &releases)

	tables := map[string]columns.Table{"history": eventColumns([]history.Event{
		{
			Time: time.Date(2000, 1, 1, 12, 5, 0, 0, time.Local), Kind: history.Incident, Severity: "critical",
			Detail: "The instance fails its check: " + prose, Seconds: 90, State: history.Ended,
		},
		{
			Time: time.Date(2000, 1, 1, 12, 0, 0, 0, time.Local), Kind: history.Change, User: "client:bob",
			Action: "drain", Detail: name,
		},
	})}
	for list, r := range map[string]interface{ aligned() columns.Table }{
		"services": servicesResult{Services: []serviceLine{{
			Namespace: "default", Name: name, Verdict: "changing", Instances: len(name),
			Waiting: "a: " + checkreason.StartingPrefix + prose,
		}}},
		"instances": serviceResult{Instances: []instanceLine{
			{ID: name, Status: "CRITICAL", Node: "h1", Endpoints: []string{"http://10.0.0.1:80"}, Reason: prose},
		}},
		"hosts": nodesResult{Nodes: []nodeLine{{name, 1, len(name), "up", "10.0.0.1", "0.9.0", true}}},
		"links": newLinksResult([]linkstate.Copy{{DC: name, Error: prose}}, now),
		"dns":   recordList{{name + ".", "A", "10.0.0.5", 60, "/skydns/internal/muster/db/a-1"}},
		"locks": locksResult{[]lockLine{{
			Name: decodedText(name), Kind: "lock", HolderCount: 1, WaiterCount: 12,
			Holders: []holderLine{{Lease: "694d8e9e05c52164", By: &explain.Writer{User: "bob"}}},
		}}},
		"queues": queuesResult{[]queueLine{
			{Name: decodedText(name), Ready: 1200, WaitingSeconds: new(75.0), Paused: &pauseLine{By: "ann"}},
		}},
		"items": entriesResult{[]itemLine{{ID: "17", Attempts: 3, Reason: prose, Value: []byte(name)}}},
		"topics": topicsResult{[]topicLine{
			{
				Name: decodedText(name), Messages: 40, Bytes: 4096, Last: 52,
				Cursors: []cursorLine{{Name: "mailer", Seq: 50, Lag: 2}},
			},
		}},
		"group":    groupResult{Members: []groupMember{{Value: name, Key: "workers/694d8e9e05c52164", Joined: 7}}},
		"quotas":   quotasResult{Quotas: []quotaRow{{name, 2048, new(int64(1 << 20)), 12, nil}}},
		"releases": releases,
		"readers": configStatus{Setting: inspect.Setting{Readers: []inspect.SettingReader{
			{Host: name, Program: "shop", Uses: "stored", Revision: 9, Notes: []phrase.Phrase{{Text: "It is silent."}}},
		}}},
		"identities": identitiesResult{Identities: []identityRow{{
			User: "agent:" + name, State: stateActive, rightsRow: rights, Token: "3f9a1c07be52",
			Enrolled: earlier, Expires: later,
		}}},
		"tokens": tokensResult{Tokens: []tokenRow{{
			ID: "3f9a1c07be52", Kind: enroll.Agent, Name: name, State: stateActive, Uses: 10, Used: 3,
			rightsRow: rights, By: "root", Expires: later,
		}}},
		"host-groups": hostGroupsResult{[]hostGroupRow{{name, len(name), rights}}},
		"holders":     holdersResult{[]enroll.Holder{{Kind: "user", Name: name, Roles: rights.Roles}}},
		"profiles": profilesResult{[]profileRow{{profileResult{
			Name: name, Identity: "client:bob", Expires: later, Problem: prose,
			Endpoints: []string{"https://10.0.0.1:2379", "https://10.0.0.2:2379"},
		}, true}}},
	} {
		tables[list] = r.aligned()
	}
	return tables
}

// To record the output again, run this test with -rewrite.
func TestListsAreAlignedColumns(t *testing.T) {
	const page = "503 from http://10.0.0.1/: <!DOCTYPE html><html><body>Service Unavailable</body></html>"
	var samples []map[string]columns.Table
	synctest.Test(t, func(*testing.T) {
		samples = append(samples,
			sampleLists("web", page),
			sampleLists("订单服务", "数据库连接失败，正在重试；请检查主库的地址、端口和防火墙规则是否正确"),
			sampleLists("a\x1b[2J\n\u202e", "bell\a\ttab\r\nline"),
			sampleLists("checkout-7d9f8b6c5d-x2x4q-eu-west-1a", strings.Repeat("connection refused; ", 9)+"giving up"),
		)
	})

	untested := len(samples[0])
	datadriven.RunTest(t, "testdata/columns.txt", func(t *testing.T, d *datadriven.TestData) string {
		untested--
		var out strings.Builder
		// The last sample has a long name, which changes the layout at 80 columns.
		for _, c := range []struct{ width, samples int }{{80, 3}, {80, 4}, {160, 4}} {
			table := samples[0][d.Cmd]
			table.Rows = nil
			for _, s := range samples[:c.samples] {
				table.Rows = append(table.Rows, s[d.Cmd].Rows...)
			}
			fmt.Fprintln(&out, strings.Repeat("=", c.width))
			if err := table.Write(&out, columns.Style{Width: c.width}); err != nil {
				t.Fatal(err)
			}
			for heading := range table.Kinds {
				if !slices.Contains(table.Headings, heading) {
					t.Errorf("there is no column %q", heading)
				}
			}
		}
		return out.String()
	})
	if untested != 0 {
		t.Errorf("%d lists are missing from the file", untested)
	}
}

func TestTimesAreRelative(t *testing.T) {
	now := time.Now()
	for d, want := range map[time.Duration]string{
		0: "0s ago", -119 * time.Second: "119s ago", -2 * time.Minute: "2m ago",
		24*time.Hour - time.Second: "in 24h", 90 * 24 * time.Hour: "in 90d",
	} {
		if got := relativeTime(now.Add(d), now); got != want {
			t.Errorf("%v from now is %q, want %q", d, got, want)
		}
	}
}

// The columns of 100,000 instances may take at most 1.5 times as long as the plain lines.
func BenchmarkInstanceList(b *testing.B) {
	r := serviceResult{Instances: make([]instanceLine, 100_000)}
	for i := range r.Instances {
		l := instanceLine{
			ID: fmt.Sprint("web-", i), Status: registry.StatusPassing.String(), Node: fmt.Sprint("h", i/10),
			Endpoints: []string{fmt.Sprintf("http://10.%d.%d.%d:8080", i>>16, i>>8&255, i&255)},
		}
		if i%10 == 0 {
			l.Status, l.Reason = registry.StatusCritical.String(), "503 from "+l.Endpoints[0]+": 数据库连接失败"
		}
		r.Instances[i] = l
	}

	for name, form := range map[string]result{"plain": r, "columns": alignedList{listForm: r}} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if err := newText(io.Discard, false).print("simple", form); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
