package ctl

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/client/announced"
	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// ownReader announces the instance web/id, and starts its reader.
func (r settingRig) ownReader(id string, apply func(*discovery.Announcement)) *discovery.Announcement {
	a := r.announce(id)
	r.readerOf(a, id, apply)
	return a
}

// readerOf starts a reader on the host id that names a as its own, and calls apply for an offered
// value. It writes its own reports, because Go's readers name all instances of the test.
func (r settingRig) readerOf(a *discovery.Announcement, id string, apply func(*discovery.Announcement)) {
	ctx := r.t.Context()
	lease, err := r.client.Grant(ctx, time.Hour)
	r.check(err)
	record := configrecord.ReportPrefix("app/k") + id
	var selector configrecord.Selector
	answer := func() {
		s, err := rollout.Read(ctx, r.client, "app/k")
		if err != nil {
			return // the test has ended
		}
		view := configrecord.View{Cluster: s.Cluster, Stored: s.Stored, Offer: s.Offer}
		for _, reader := range s.Readers {
			if reader.Record == record {
				view.Rank = reader.Rank
			}
		}
		report := selector.Select(view, func(v configrecord.Value) error {
			if v.Offered && apply != nil {
				apply(a)
			}
			return nil
		})
		report.Host, report.Program = id, "shop"
		report.Instances = "malformed " + announced.Name("default", "web", a.Ref().ID)
		r.client.Put(ctx, record, report.Encode(), sdk.WithLease(lease.ID))
	}

	answer()
	var reader sync.WaitGroup
	r.t.Cleanup(reader.Wait)
	reader.Go(func() {
		for range r.client.Watch(ctx, configrecord.OfferKey("app/k"), sdk.WithCreatedNotify()) {
			answer()
		}
	})
}

func TestOnlyTheInstancesOfReadersWithTheValueVeto(t *testing.T) {
	slot.Parallel(t)
	const critical = "web.default/one was healthy, and is now critical"
	for name, c := range map[string]struct{ fails, leaves, flags, veto string }{
		"its own":                    {fails: "one", veto: critical},
		"one that has no reader":     {fails: "other"},
		"one before its turn":        {fails: "two"},
		"any of --service":           {fails: "other", flags: "--service web", veto: "other was healthy"},
		"its own leaves":             {leaves: "one", veto: "one is gone without a drain"},
		"a third of the instances":   {leaves: "one", flags: "--allow-exits"},
		"one leaves before its turn": {leaves: "two"},
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			r := newSettingRig(t)
			var all sync.Map
			all.Store("one", r.ownReader("one", func(*discovery.Announcement) {
				if a, ok := all.Load(c.fails); ok {
					r.setChecks(a.(*discovery.Announcement), "c")
				}
				if a, ok := all.Load(c.leaves); ok {
					r.check(a.(*discovery.Announcement).Close(t.Context()))
				}
			}))
			all.Store("two", r.ownReader("two", nil))
			all.Store("other", r.announce("other"))

			if c.veto == "" {
				r.run("new", publishAtOnce+" "+c.flags, 0, "Published", "!not checked")
			} else {
				r.run("new", publishAtOnce+" "+c.flags, exitError, c.veto, "offered to 1 reader")
			}
		})
	}
}

func TestEachReaderOfAnInstanceMayWarmUpOnce(t *testing.T) {
	slot.Parallel(t)
	for name, c := range map[string]struct {
		first, second int // the failures that each reader causes
		flags, veto   string
	}{
		"each once":        {first: 1, second: 1},
		"with --service":   {first: 1, second: 1, flags: "--service web"},
		"the first twice":  {first: 2, veto: "has failed repeatedly"},
		"the second twice": {first: 1, second: 2, veto: "has failed repeatedly"},
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			r := newSettingRig(t)
			a := r.announce("one")
			for i, failures := range []int{c.first, c.second} {
				r.readerOf(a, strconv.Itoa(i), func(*discovery.Announcement) {
					for range failures {
						r.check(a.Report(t.Context(), discovery.StatusCritical, "warming up"))
						r.check(a.Report(t.Context(), discovery.StatusPassing, ""))
					}
				})
			}

			if c.veto == "" {
				r.run("new", publishAtOnce+" "+c.flags, 0, "Published")
			} else {
				r.run("new", publishAtOnce+" "+c.flags, exitError, c.veto)
			}
		})
	}
}

func TestAllowExitsLetsHealthyInstancesOfReadersLeave(t *testing.T) {
	slot.Parallel(t)
	for name, c := range map[string]struct{ last, flags, veto string }{
		"recycled":       {last: "p"},
		"after failing":  {last: "c", veto: "is gone without a drain"},
		"with --service": {last: "p", flags: "--service web", veto: "1 of 2 instances have left"},
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			r := newSettingRig(t)
			for _, id := range []string{"one", "two"} {
				r.ownReader(id, func(a *discovery.Announcement) {
					r.setChecks(a, c.last)
					r.check(a.Close(t.Context()))
				})
			}

			if c.veto == "" {
				r.run("new", publishAtOnce+" --allow-exits "+c.flags, 0, "Published")
			} else {
				r.run("new", publishAtOnce+" --allow-exits "+c.flags, exitError, c.veto)
			}
		})
	}
}

func TestThePauseIsLongerOnlyForAnInstanceWithChecks(t *testing.T) {
	slot.Parallel(t)
	for checked, want := range map[string]int64{"one": 40, "two": 10, "other": 10} {
		r := newSettingRig(t)
		all := map[string]*discovery.Announcement{
			"one": r.ownReader("one", nil), "two": r.ownReader("two", nil), "other": r.announce("other"),
		}
		r.setChecks(all[checked], "p")

		began := time.Now().Unix()
		c := r.start("new", "config publish app/k -")
		if !c.err.wait("1 of 2 readers") {
			t.Fatalf("the rollout did not begin: %s", c.err)
		}
		s, err := rollout.Read(t.Context(), r.client, "app/k")
		r.check(err)
		if due := s.Offer.Due; due < began+want || due > time.Now().Unix()+want {
			t.Errorf("with checks on %s: got a pause of about %d s, want %d", checked, due-began, want)
		}
		c.interrupt()
		c.wait()
	}
}

func TestAGoReaderNamesWhatItsProcessAnnounces(t *testing.T) {
	t.Setenv(announced.Variable, "api/1")
	r := newSettingRig(t)
	r.follow(r.client, "h1")
	await := func(want string) {
		prefix := configrecord.ReportPrefix("app/k")
		for _, err := range r.client.Watch(t.Context(), prefix, sdk.WithPrefix(), sdk.WithCreatedNotify()) {
			r.check(err)
			s, err := rollout.Read(t.Context(), r.client, "app/k")
			r.check(err)
			if s.Readers[0].Instances == want {
				return
			}
		}
	}

	a := r.announce("one")
	await("api/1 web.default/one")
	r.check(a.Close(t.Context()))
	await("api/1")
}

func TestAnEmptyValueIsPublishedOnlyOnPurpose(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	r.follow(r.client, "h1")
	file := filepath.Join(t.TempDir(), "empty")
	r.check(os.WriteFile(file, nil, 0o600))

	command := strings.Replace(publishAtOnce, " - ", " "+file+" ", 1)
	r.run("", command, exitInput, "empty is empty", "--allow-empty")
	r.run("", "get app/k", 0, "old")
	r.run("", command+" --allow-empty", 0, "Published")
	r.run("", publishAtOnce+" --allow-empty", 0, "already has this value")
}

func TestWhiteSpaceAloneCountsAsAnEmptyValue(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	r.follow(r.client, "h1")
	file := filepath.Join(t.TempDir(), "blank")
	for _, blank := range []string{"\n", " \t\r\n"} {
		r.check(os.WriteFile(file, []byte(blank), 0o600))
		r.run("", "config publish app/k "+file+" --dry-run", exitInput, "blank holds only white space")
		r.run(blank, publishAtOnce, exitInput, "standard input holds only white space", "--allow-empty")
	}
	r.run("", "get app/k", 0, "old")

	r.run("\n", publishAtOnce+" --allow-empty", 0, "Published")
	r.run(" new\n", publishAtOnce, 0, "Published")
	r.run("", "get app/k", 0, " new\n")
}
