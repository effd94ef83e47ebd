package ctl

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// followQuoting starts a reader that refuses a value with "zero" in it, and quotes it in its error.
func (r settingRig) followQuoting() {
	var selector configrecord.Selector
	cfg := rollout.ReaderConfig{Client: r.client, Key: "app/k", Host: "h1", Program: "shop"}
	cfg.Select = func(v configrecord.View) configrecord.Report {
		return selector.Select(v, func(v configrecord.Value) error {
			if strings.Contains(string(v.Data), "zero") {
				return errors.New("not a number in " + string(v.Data))
			}
			return nil
		})
	}

	var reader sync.WaitGroup
	r.t.Cleanup(reader.Wait)
	reader.Go(func() { rollout.Follow(r.t.Context(), cfg) })
	awaitKeys(r.t, r.client, configrecord.ReportPrefix("app/k"), 1)
}

func TestPublishWritesNoValueIntoALog(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	r.followQuoting()
	for place, value := range map[string]func(rate string) string{
		"changed: rate":   func(rate string) string { return `{"password": "sesame", "rate": "` + rate + `"}` },
		"changed: line 2": func(rate string) string { return "password=sesame\nrate=" + rate + "\n" },
	} {
		for _, format := range []string{" -w simple", " -w json", " -w fields"} {
			r.run(value("five"), "put app/k", 0)
			r.run(value("eight"), publishAtOnce+" --dry-run"+format, 0, "five", "eight", "!sesame")
			r.run(value("eight"), publishAtOnce+format, 0, place, "!five", "!eight", "!sesame")
			r.run(value("zero"), publishAtOnce+format, exitError,
				"h1 shop refused it: not a number", "!zero", "!sesame")
			r.run("", "config status app/k"+format, 0, "!zero", "!sesame")
		}

		r.run(value("zero"), "put app/k", 0)
		for rejected := false; !rejected; {
			s, err := rollout.Read(t.Context(), r.client, "app/k")
			r.check(err)
			rejected = s.Readers[0].Error != ""
		}
		r.run("", "config status app/k", 0, "not a number", "!zero", "!sesame")
	}
}

func TestPublishShowsTheValuesOnATerminal(t *testing.T) {
	slot.Parallel(t)
	sh := newShell(t)
	file := filepath.Join(t.TempDir(), "value")
	if err := os.WriteFile(file, []byte("new"), 0o600); err != nil {
		t.Fatal(err)
	}
	sh.piped("put app/k old")
	if got := sh.typed("config publish app/k " + file).stdout; !strings.Contains(got, "- old") {
		t.Errorf("want the old value, got:\n%s", got)
	}
}
