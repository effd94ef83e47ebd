package backup

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/replay"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/files/agefile"
	"github.com/musterhq/muster/internal/files/blob"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

var errOutage = errors.New("the storage is down")

func TestStorageOutageIsReportedAndSurvived(t *testing.T) {
	simulate(t, func(f *fixture) {
		p := f.start()
		// The first put is stored although it fails.
		f.store.fail("reply", errOutage)
		first := f.put("first")
		f.within(20*time.Second, "the record has the reason", func() bool { return strings.Contains(f.record().Reason, errOutage.Error()) })
		f.store.fail("", errOutage)
		last := f.put("last")
		time.Sleep(2 * time.Minute)
		r := f.record()
		if fault, _ := r.Late(time.Now(), backupstatus.Runner{}); fault != backupstatus.Failing || p.metric("lag_seconds") < 120 {
			f.Errorf("record %+v, lag %v", r, p.metric("lag_seconds"))
		}
		if n, writes := p.logged("cannot upload"), f.member.View().KV.Rev()-last; n > 3 || writes > 0 {
			f.Errorf("the outage caused %d messages and %d more writes", n, writes)
		}

		f.store.heal()
		f.archives(5*time.Second, last)
		f.archives(0, first)
		f.within(10*time.Second, "the record is clear", func() bool { return f.record().FailingSince.IsZero() })
		f.wantTimelines(1)
		f.within(time.Second, "the delay and its end are logged", func() bool {
			return p.logged("the backup is late") > 0 && p.logged("has caught up") == 1
		})
	})
}

func TestRestartAloneDoesNotClearAFailure(t *testing.T) {
	simulate(t, func(f *fixture) {
		p := f.start()
		f.store.fail("put", errOutage)
		f.put("stuck")
		f.within(20*time.Second, "the record has the failure", func() bool { return f.record().Reason != "" })
		old := f.record()
		p.stop()
		f.launch()
		for range 100 {
			time.Sleep(100 * time.Millisecond)
			if !f.record().FailingSince.Equal(old.FailingSince) {
				f.Fatalf("the record went from %+v to %+v", old, f.record())
			}
		}
	})
}

func TestReaderStopsWhileTheStorageIsDown(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.start()
		f.store.fail("", errOutage)
		f.put("in the segment that cannot be uploaded")
		time.Sleep(DefaultInterval + time.Second)
		var last int64
		for range segmentSize>>20 + 5 {
			last = f.put(strings.Repeat("x", 1<<20))
		}
		time.Sleep(5 * time.Second)
		f.store.heal()
		f.archives(time.Minute, last)
		for _, s := range f.catalog().Timelines[0].Segments {
			if n := s.Last - s.First; n > segmentSize>>20+3 {
				f.Errorf("the runner held %d entries of 1 MiB", n)
			}
		}
		f.wantTimelines(1)
	})
}

func TestFailingBaseDoesNotBlockSegments(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.store.fail("put .*/base/", errOutage)
		f.launch()
		f.within(10*time.Second, "the record has the reason", func() bool { return strings.Contains(f.record().Reason, "cannot take a base") })
		revision := f.put("logged")
		f.within(12*time.Second, "the segment is stored", func() bool {
			tip, _ := f.catalog().Timelines[0].Tip()
			return tip.Revision >= revision
		})
		f.store.heal()
		f.within(time.Minute, "the archive is verified", func() bool { return f.record().Reason == "" && !f.record().Verified.IsZero() })
	})
}

func TestLostObjectsLeadToANewBase(t *testing.T) {
	for name, lost := range map[string]func(*archive.Timeline) []string{
		"base":          func(t *archive.Timeline) []string { return []string{t.Bases[0].Name()} },
		"inner segment": func(t *archive.Timeline) []string { return []string{t.Segments[len(t.Segments)-2].Name()} },
		"last segment":  func(t *archive.Timeline) []string { return []string{t.Segments[len(t.Segments)-1].Name()} },
		"timeline":      func(t *archive.Timeline) []string { return []string{t.Name} },
		"everything":    func(*archive.Timeline) []string { return []string{""} },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				p := f.start()
				f.archives(12*time.Second, f.put("last"))
				for _, prefix := range lost(f.catalog().Timelines[0]) {
					objects, _ := f.direct.List(f.Context(), prefix)
					for _, o := range objects {
						must.Do(f, f.direct.Delete(f.Context(), o.Name))
					}
				}
				f.within(30*time.Second, "a second base", func() bool { return p.logged("took a base") == 2 })
				f.archives(12*time.Second, f.put("afterwards"))
				time.Sleep(2 * reviewInterval)
				if r := f.record(); !r.HasLoss(time.Now()) || r.HasLoss(time.Now().Add(day)) {
					f.Errorf("the loss is not reported for a day: %+v", r)
				}
				records, err := f.client.Get(f.Context(), backupstatus.RecordPrefix, sdk.WithPrefix())
				if err != nil || len(records.KVs) != 1 || f.record().Lease == 0 || p.logged("took a base") != 2 {
					f.Errorf("%d bases, records %v: %v", p.logged("took a base"), records.KVs, err)
				}
			})
		})
	}
}

func TestDamageIsReportedAndLeadsToANewBase(t *testing.T) {
	simulate(t, func(f *fixture) {
		p := f.start()
		tip, _ := f.catalog().Timelines[0].Tip()
		intact, err := f.direct.Get(f.Context(), tip.Name())
		must.Do(f, err)
		must.Do(f, f.direct.Put(f.Context(), tip.Name(), strings.NewReader("junk"), 4))
		for range 2 {
			time.Sleep(time.Millisecond)
			if f.verify() == nil {
				f.Fatal("the verification missed the damage")
			}
		}
		f.within(30*time.Second, "the record names the object", func() bool { return strings.Contains(f.record().VerifyReason, tip.Name()) })
		f.within(5*time.Second, "a second base", func() bool { return p.logged("took a base") == 2 })
		f.archives(12*time.Second, f.put("afterwards"))

		// A verification that starts after the damage does not end the report.
		v, err := f.open()
		must.Do(f, err)
		must.Have(replay.Verify(f.Context(), v, replay.VerifyOptions{OnlyNewest: true}))(f)
		time.Sleep(reviewInterval + time.Second)
		r := f.record()
		if fault, _ := r.Unverified(time.Now(), backupstatus.Runner{}); fault == backupstatus.None || !strings.Contains(r.Loss, tip.Name()) {
			f.Errorf("the record is %+v", r)
		}

		content, err := io.ReadAll(intact)
		must.Do(f, errors.Join(
			err, f.direct.Put(f.Context(), tip.Name(), bytes.NewReader(content), tip.Size), f.verify(),
		))
		f.within(30*time.Second, "a repair ends it", func() bool { return f.record().Loss == "" })
	})
}

func TestLostManifestIsNoLossOfHistory(t *testing.T) {
	simulate(t, func(f *fixture) {
		p := f.start()
		f.within(time.Second, "the record has the base", func() bool { return !f.record().FirstBackup.IsZero() })
		must.Do(f, f.direct.Delete(f.Context(), archive.ManifestName))
		time.Sleep(2 * reviewInterval)
		if r := f.record(); r.Lease == 0 || r.Loss != "" || p.logged("backing up") != 2 {
			f.Errorf("the record is %+v", r)
		}
	})
}

func TestDamagedBaseOfAnIdleClusterIsReplaced(t *testing.T) {
	simulate(t, func(f *fixture) {
		p := f.start()
		for bases := 2; bases <= 3; bases++ {
			base, _ := f.catalog().Timelines[0].NewestBase()
			must.Do(f, f.direct.Put(f.Context(), base.Name(), strings.NewReader("junk"), 4))
			if f.verify() == nil {
				f.Fatal("the verification missed the damage")
			}
			f.within(30*time.Second, "another base", func() bool { return p.logged("took a base") == bases })
			f.restores(moment.Moment{}, "", "started")
			v, err := f.open()
			must.Do(f, err)
			must.Have(replay.Verify(f.Context(), v, replay.VerifyOptions{OnlyNewest: true}))(f)
			time.Sleep(time.Second)
		}
	})
}

func TestBaseThatKeepsFailingIsReported(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.start()
		time.Sleep(time.Second) // the failed verification must be later than the first base
		f.store.fail("put .*/base/", errOutage)
		v, err := f.open()
		must.Do(f, err)
		must.Do(f, v.MarkVerified(f.Context(), archive.Verification{
			Timeline: f.catalog().Timelines[0].Name, Time: time.Now(),
		}))
		f.within(2*time.Minute, "the record has the failure", func() bool { return f.record().BaseReason != "" })
		f.store.heal()
		f.within(2*time.Minute, "the record is clear", func() bool { return f.record().BaseReason == "" })
	})
}

func TestUnreadableResultsDoNotStopTheBackup(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.start().stop()
		p := f.start(func(cfg *Config) { cfg.Store = deniedResults{f.store} })
		time.Sleep(2 * reviewInterval)
		if r := f.record(); !r.FailingSince.IsZero() || p.logged("cannot read the results") == 0 {
			f.Errorf("the record is %+v", r)
		}
	})
}

type deniedResults struct{ blob.Store }

func (s deniedResults) List(ctx context.Context, prefix string) ([]blob.Object, error) {
	objects, _ := s.Store.List(ctx, prefix)
	objects = slices.DeleteFunc(objects, func(o blob.Object) bool { return isResult(o.Name) })
	return objects, &blob.DeniedError{Prefixes: []string{archive.VerifiedPrefix}, Err: fs.ErrPermission}
}

func TestArchiveThatCannotBeOpenedIsReported(t *testing.T) {
	simulate(t, func(f *fixture) {
		for _, state := range []string{"new", "existing"} {
			records := func() []sdk.KV {
				r, err := f.client.Get(f.Context(), backupstatus.RecordPrefix, sdk.WithPrefix())
				must.Do(f, err)
				return r.KVs
			}
			f.store.fail("", errOutage)
			p := f.launch()
			time.Sleep(15 * time.Second)
			revision := f.member.View().KV.Rev()
			time.Sleep(15 * time.Second)
			if r := records(); len(r) != 1 || !strings.Contains(string(r[0].Value), errOutage.Error()) || r[0].ModRevision > revision || p.metric("lag_seconds") < 29 {
				f.Fatalf("%s archive: records %v, lag %v", state, r, p.metric("lag_seconds"))
			}
			f.store.heal()
			f.within(10*time.Second, "only a clear record is left", func() bool {
				r := f.record()
				return len(records()) == 1 && !r.FirstBackup.IsZero() && r.Reason+r.Loss == ""
			})
			p.stop()
		}
	})
}

func TestPlaceIncludesTheServer(t *testing.T) {
	t.Parallel()
	at := func(host, endpoint string) string {
		return place(backupstatus.Record{Destination: "s3://b/p", Host: host, Endpoint: endpoint})
	}
	if at("a", "https://x") == at("a", "https://y") || at("a", "https://x") != at("b", "https://x") || at("a", "http://[::1]:1") == at("b", "http://[::1]:1") {
		t.Error("destinations are confused")
	}
}

// newKey makes the fixture read with a new key alone, and returns an option that encrypts for it.
func (f *fixture) newKey() func(*Config) {
	key, err := age.GenerateX25519Identity()
	must.Do(f, err)
	file := filepath.Join(f.TempDir(), "key")
	must.Do(f, os.WriteFile(file, []byte(key.String()), 0o600))
	f.keys = agefile.Keys{IdentityFiles: []string{file}}
	return func(cfg *Config) { cfg.Unencrypted, cfg.Recipients = false, []string{key.Recipient().String()} }
}

func TestChangeOfKeysLeadsToANewBase(t *testing.T) {
	simulate(t, func(f *fixture) {
		first := f.start(f.newKey())
		f.within(time.Second, "the record has the base", func() bool { return !f.record().FirstBackup.IsZero() })
		if r := f.record(); r.Verifying || !r.Verified.IsZero() {
			f.Errorf("a runner without a private key wrote %+v", r)
		}
		first.stop()

		// Each start restores the newest state with only the newest key.
		second := f.start(f.newKey(), func(cfg *Config) { cfg.Keys = f.keys })
		f.within(time.Second, "it verifies with the new key", func() bool { return !f.record().Verified.IsZero() })
		second.stop()

		// The verification with the previous key does not count.
		third := f.start(f.newKey(), func(cfg *Config) { cfg.Keys = f.keys })
		if r := f.record(); third.logged("verified the archive") != 1 || third.logged("need another key") != 1 || r.Rekeyed.IsZero() || r.Verified.Before(r.Rekeyed) {
			f.Errorf("after another change, the record is %+v", r)
		}
		third.stop()
		f.keys = agefile.Keys{}
		if f.start().logged("stored as plaintext") != 1 {
			f.Error("the change to plaintext was not logged")
		}
		f.wantTimelines(1)
	})
}

func TestDeniedDeleteIsAWarning(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.start(f.newKey()).stop()
		f.store.fail("delete", fs.ErrPermission)
		p := f.start(f.newKey(), func(cfg *Config) { cfg.Retain = 20 * time.Second })
		f.within(time.Minute, "a warning", func() bool { return p.logged("set --retain 0") == 1 })
		f.archives(12*time.Second, f.put("still backed up"))
		if r := f.record(); !r.FailingSince.IsZero() {
			f.Errorf("the record is %+v", r)
		}

		f.store.heal()
		f.within(2*time.Minute, "the old chain is gone", func() bool { return len(f.catalog().Timelines[0].Bases) == 1 })
		f.archives(12*time.Second, f.put("after the prune"))
		must.Do(f, f.verify())
	})
}

func TestValidateNamesTheRemedy(t *testing.T) {
	t.Parallel()
	f := &fixture{T: t}
	encrypted := f.newKey()
	right := f.keys
	secret, err := os.ReadFile(right.IdentityFiles[0])
	must.Do(f, err)
	f.newKey()
	for want, change := range map[string]func(*Config){
		"":                        func(c *Config) { c.Keys = right },
		"or else --unencrypted":   func(c *Config) { c.Recipients = nil },
		"cannot be used together": func(c *Config) { c.Unencrypted = true },
		"is a private key":        func(c *Config) { c.Recipients = []string{string(secret)} },
		"not an age public key":   func(c *Config) { c.Recipients = []string{"key.txt"} },
		"matches no --recipient":  func(c *Config) { c.Keys = f.keys },
		"--interval":              func(c *Config) { c.Interval = 0 },
		"--retain":                func(c *Config) { c.Retain = -1 },
	} {
		cfg := Config{Interval: time.Second, LateAfter: time.Minute}
		encrypted(&cfg)
		change(&cfg)
		if err := cfg.Validate(); (err == nil) != (want == "") || err != nil && (!strings.Contains(err.Error(), want) || strings.Contains(err.Error(), string(secret))) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
