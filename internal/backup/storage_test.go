package backup

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/internal/agefile"
	"github.com/musterhq/muster/internal/backupstatus"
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
			if time.Sleep(100 * time.Millisecond); !f.record().FailingSince.Equal(old.FailingSince) {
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
						f.must(nil, f.direct.Delete(f.Context(), o.Name))
					}
				}
				f.within(30*time.Second, "a second base", func() bool { return p.logged("took a base") == 2 })
				f.archives(12*time.Second, f.put("afterwards"))
				time.Sleep(2 * reviewInterval)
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
		f.must(nil, f.direct.Put(f.Context(), tip.Name(), strings.NewReader("junk"), 4))
		if f.verify() == nil {
			f.Fatal("the verification missed the damage")
		}
		f.within(30*time.Second, "the record names the object", func() bool { return strings.Contains(f.record().VerifyReason, tip.Name()) })
		f.within(5*time.Second, "a second base", func() bool { return p.logged("took a base") == 2 })
		f.archives(12*time.Second, f.put("afterwards"))
	})
}

// newKey makes the fixture read with a new key alone, and returns an option that encrypts for it.
func (f *fixture) newKey() func(*Config) {
	key, err := age.GenerateX25519Identity()
	f.must(nil, err)
	file := filepath.Join(f.TempDir(), "key")
	f.must(nil, os.WriteFile(file, []byte(key.String()), 0o600))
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
		f.must(nil, f.verify())
	})
}

func TestValidateNamesTheRemedy(t *testing.T) {
	t.Parallel()
	f := &fixture{T: t}
	encrypted := f.newKey()
	right := f.keys
	secret, err := os.ReadFile(right.IdentityFiles[0])
	f.must(nil, err)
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
