package explain

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

func TestHostDifferencesClaimOnlyWhatTheRecordsShow(t *testing.T) {
	type host = hostrecord.Host
	then := time.Unix(1e9, 0)
	dns := []hostrecord.Problem{{Part: "dns", Text: "the port is in use"}}
	for _, c := range []struct {
		old  *host
		now  host
		want string
	}{
		{nil, host{Services: []string{"web"}}, "recorded"},
		{nil, host{Lost: then, LastContact: then}, "recorded lost+node_last_contact"},
		{nil, host{Inferred: true, Lost: then, Services: []string{"web"}}, "lost+node_inferred"},
		{&host{Process: "a"}, host{Process: "a"}, "rewritten"},
		{&host{Process: "a"}, host{Process: "b"}, "replaced"},
		{&host{Process: "a", Stopped: then, Release: "1"}, host{Process: "b", Release: "2"}, "restarted release_changed"},
		{&host{Lease: 1, Addr: "a"}, host{Lease: 2, Addr: "b"}, "new_lease address_changed"},
		{&host{Process: "a", Lost: then}, host{Process: "a"}, "returned+node_same_process"},
		{&host{Process: "a", Left: then}, host{Process: "b"}, "returned"},
		{&host{Inferred: true, Lost: then, Services: []string{"db"}}, host{Process: "b", Release: "2"}, "returned"},
		{&host{Stopped: then}, host{Stopped: then, Lost: then}, "lost"},
		{&host{Services: []string{"db"}}, host{Services: []string{"web"}}, "services_added services_removed"},
		{&host{Services: []string{"db"}, MoreServices: 1}, host{Services: []string{"web"}, MoreServices: 1}, "rewritten"},
		{&host{}, host{Problems: dns, Stopped: then}, "problem stopped"},
		{&host{Problems: dns}, host{}, "problem_ended"},
		{&host{Problems: dns}, host{Left: then}, "left"},
	} {
		var got []string
		for _, d := range compareHosts(c.old, &c.now, false) {
			for _, n := range d.notes {
				d.kind += "+" + strings.TrimPrefix(n.Kind, "note.")
			}
			got = append(got, strings.TrimPrefix(d.kind, "node."))
		}
		if got := strings.Join(got, " "); got != c.want {
			t.Errorf("from %+v to %+v: got %q, want %q", c.old, c.now, got, c.want)
		}
	}
}

func TestDeletionOfAHostIsAttributedOnlyIfTheJournalShowsItsCause(t *testing.T) {
	lost, key := time.Unix(1e9, 0), []byte(hostrecord.HostKey("h1"))
	store := mvcc.New()
	tx := store.Begin()
	tx.Put(key, hostrecord.Encode(hostrecord.Host{Lost: lost}), 0)
	tx.Commit()
	tx = store.Begin()
	tx.DeleteRange(key, nil, nil)
	rev, _ := tx.Commit()
	view := store.Publish()
	at, err := view.At(0)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		writes map[int64]journal.Write
		want   string
	}{
		{nil, "node.record_deleted"},
		{map[int64]journal.Write{rev: {Time: lost.Add(time.Hour)}}, "node.record_deleted"},
		{map[int64]journal.Write{rev: {Time: lost.Add(time.Hour), Address: "in-process:sweep"}}, "node.record_deleted"},
		{map[int64]journal.Write{rev: {Time: lost.Add(hostrecord.Retention), Address: "in-process:sweep"}}, "node.aged_out"},
		{map[int64]journal.Write{rev: {Time: lost.Add(time.Hour), User: "ann"}}, "node.forgotten"},
	} {
		got := Node(Source{
			Store: view, At: at, Limit: 10, Readable: func(interval.Range) bool { return true },
			Recall: func([]int64) *Memory { return &Memory{Writes: c.writes} },
		}, "h1", nil)
		if cause := got.Summary[0].Cause; cause == nil || cause.Kind != c.want {
			t.Errorf("with the journal %v: got %+v, want %s", c.writes, cause, c.want)
		}
	}
}
