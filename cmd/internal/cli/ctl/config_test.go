package ctl

import (
	"errors"
	"strings"
	"sync"
	"testing"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// A settingRig is a member with the setting app/k.
type settingRig struct {
	t        *testing.T
	endpoint string
	client   *sdk.Client
	hung     chan struct{} // receives a signal when a reader hangs
}

func newSettingRig(t *testing.T) settingRig {
	cluster := mustertest.Start(t, 1, "--bcrypt-cost=4")
	r := settingRig{t, cluster.Endpoints()[0], cluster.Client(), make(chan struct{}, 1)}
	r.run("", "put app/k old", 0)
	return r
}

func (r settingRig) start(input, command string) *running {
	return start(r.t, r.endpoint, strings.NewReader(input), strings.Fields(command)...)
}

func (r settingRig) run(input, command string, code int, texts ...string) {
	r.t.Helper()
	r.expect(r.start(input, command), code, texts...)
}

// expect checks a command's exit code and output. A text that begins with "!" must be absent.
func (r settingRig) expect(c *running, code int, texts ...string) {
	r.t.Helper()
	got, output := c.wait(), c.out.String()+c.err.String()
	if got != code {
		r.t.Fatalf("got exit code %d, want %d:\n%s", got, code, output)
	}
	for _, want := range texts {
		if text, absent := strings.CutPrefix(want, "!"); strings.Contains(output, text) == absent {
			r.t.Errorf("want %q in:\n%s", want, output)
		}
	}
}

// follow starts readers that refuse the value "bad", and hang on "slow".
func (r settingRig) follow(c *sdk.Client, hosts ...string) {
	apply := func(v configrecord.Value) error {
		switch string(v.Data) {
		case "bad":
			return errors.New("trailing comma")
		case "slow":
			chanutil.Signal(r.hung)
			<-r.t.Context().Done()
		}
		return nil
	}

	var readers sync.WaitGroup
	r.t.Cleanup(readers.Wait)
	for i, host := range hosts {
		var selector configrecord.Selector
		cfg := rollout.ReaderConfig{Client: c, Key: "app/k", Host: host, Program: "shop"}
		cfg.Select = func(v configrecord.View) configrecord.Report { return selector.Select(v, apply) }
		readers.Go(func() { rollout.Follow(r.t.Context(), cfg) })
		awaitKeys(r.t, c, configrecord.ReportPrefix("app/k"), i+1)
	}
}

// publishUntil starts a rollout with a long pause, and waits for a line of its progress.
func (r settingRig) publishUntil(value, progress string) *running {
	r.t.Helper()
	c := r.start(value, "config publish app/k - --pause 1h -w json")
	if !c.err.wait(progress) {
		r.t.Fatalf("got %q, want %q in it", c.err, progress)
	}
	return c
}

const publishAtOnce = "config publish app/k - --pause 0s"

func TestPublishReportsEachOutcome(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	r.run("new", publishAtOnce, exitError, "no readers", "'put'", "!To resume")
	r.run("new", "config publish app/typo - -w json", exitError, `"outcome":"not-started"`, "does not exist")
	r.run("", "config abort app/typo", exitError, "does not exist")

	r.follow(r.client, "h1", "h2")
	r.run("", publishAtOnce, exitInput, "standard input is empty")
	r.run(strings.Repeat("x", configrecord.MaxValue+1), publishAtOnce, exitInput, "too large")
	r.run("new", publishAtOnce+" --dry-run", 0, "- old", "+ new", "Nothing was offered")
	r.run("bad", publishAtOnce, exitError, "h1 shop refused it: trailing comma", "unchanged; 0 of 2", "!To resume")
	r.run("new", publishAtOnce+" --no-diff", 0, "Published app/k", "2 of 2 readers confirmed", "!- old")
	r.run("new", publishAtOnce+" -w json", 0, `"outcome":"unchanged"`)

	c := r.publishUntil("newer", "1 of 2 readers")
	r.run("", "put app/k urgent", 0)
	r.expect(c, exitError, `"outcome":"superseded"`)

	c = r.publishUntil("slow", "Waiting for an answer from h1 shop.")
	<-r.hung
	r.run("", "config status app/k", 0, "has not answered")
	c.interrupt()
	c.wait()
	r.run("", "del "+configrecord.OfferKey("app/k"), 0)
	r.run("", "config status app/k", 0, "h1 shop: has not returned from a rollout", "h2 shop: stored value")
}

func TestAnInterruptedPublishIsResumedOrAborted(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	r.follow(r.client, "h1", "h2")
	interrupt := func() {
		c := r.publishUntil("new", "1 of 2 readers")
		c.interrupt()
		r.expect(c, exitError, `"outcome":"unknown"`, "To resume: etcdctl config publish --pause 1h",
			"config abort --endpoints "+r.endpoint+" app/k")
	}

	interrupt()
	r.run("", "config status app/k", 0, "h1 shop: offered value", "h2 shop: stored value")
	r.run("other", publishAtOnce, exitLocked, "config abort")
	r.run("", "config abort app/k", 0, "unchanged; 1 of 2")
	r.run("", "config status app/k", 0, "!offered")
	r.run("", "config abort app/k", 0, "no rollout", "!To resume")

	interrupt()
	r.run("new", publishAtOnce, 0, "Resuming", "Published")
}

func TestPublishCountsTheReadersThatItDidNotAsk(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	r.follow(r.client, "h1")
	c := r.publishUntil("new", "1 of 1 readers")
	c.interrupt()
	c.wait()

	r.follow(r.client, "late")
	awaitKeys(t, r.client, configrecord.ReportPrefix("app/k"), 2)
	r.run("new", publishAtOnce, 0, "1 of 1 readers confirmed", "1 other reader started during the rollout")
}

func TestAbortFailsIfAReaderLeavesWithoutReturning(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	r.follow(r.client, "h1")
	c := r.start("slow", publishAtOnce)
	<-r.hung
	c.interrupt()
	c.wait()

	c = r.start("", "config abort app/k")
	if !c.err.wait("Withdrawing") {
		t.Fatalf("the withdrawal did not begin: %s", c.err)
	}
	r.run("", "del --prefix "+configrecord.ReportPrefix("app/k"), 0)
	r.expect(c, exitError, "h1 shop", "may still use the withdrawn value")
}

func TestOnlyAPublishersRoleChangesASetting(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	for name, flags := range map[string]string{
		"root": "", "reader": "--config app/", "ci": "--publish app/", "viewer": "--for viewer --prefix docs/",
		"support": "--for viewer --prefix app/", "near": "--for viewer --prefix app/k#",
	} {
		r.run("", "role add "+name+" "+flags, 0, "!Warning")
		r.run("", "user add "+name+":pw", 0)
		r.run("", "user grant-role "+name+" "+name, 0)
	}
	r.run("", "auth enable", 0)
	cfg := sdk.Config{Endpoints: []string{r.endpoint}, Username: "reader", Password: "pw"}
	reader, err := sdk.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { reader.Close() })
	r.follow(reader, "h1")

	r.run("new", publishAtOnce+" --user reader:pw", exitError, "--publish PREFIX", "!To resume")
	r.run("", "put app/k new --user reader:pw", exitError, "permission denied")
	r.run("", "put "+configrecord.OfferKey("app/k")+" x --user reader:pw", exitError, "permission denied")
	r.run("", "config status app/k --user viewer:pw", exitError, "permission denied")
	r.run("", "config status app/k --user reader:pw", 0, "h1 shop")
	r.run("", "config status app/k --user support:pw", 0, "h1 shop")
	r.run("", "put "+configrecord.ReportPrefix("app/k")+"x x --user support:pw", exitError, "permission denied")
	r.run("", "get --prefix "+configrecord.ReportPrefix("app/k")+" --user near:pw", exitError, "permission denied")
	r.run("new", publishAtOnce+" --user ci:pw", 0, "Published")
}

func TestGrantsForSettingsAreAddedAndReplacedLikeOthers(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	r.run("", "role add app --for app", 0, "!_muster")
	r.run("", "role add app --for app --config app/", 0, "write app/", "may also write keys under app/")
	r.run("", "role set app --for app --config conf/", 0, "+ read conf/", "!Warning")
	r.run("", "role set app --for app --config conf/", 0, "unchanged")
	r.run("", "role set app --for app", 0, "- write _muster/config/readers/conf/")

	r.run("", "role add both --config app/", 0)
	r.run("", "role set both --keep --publish app/", 0, "+ read /muster/", "!+ read app/", "!+ read _muster")
	r.run("", "role set both --config app/ --publish app/", 0, "unchanged")
	for _, flag := range []string{"--publish=/", "--config=_", "--config=a#", "--config="} {
		r.run("", "role add wide "+flag, exitArgs)
	}
}

func TestNoCopyRevivesAnOffer(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	offer := configrecord.OfferKey("app/k")
	r.run("", "put _muster/configured kept", 0)
	r.run("", "put "+offer+" secret", 0) // revision 4
	r.run("", "export _muster/ --include-system", 0, "kept", "!secret")

	mirror := func(from, to, copied string) {
		c := r.start("", "make-mirror "+r.endpoint+" --prefix "+from+" --dest-prefix "+to)
		awaitKeys(t, r.client, copied, 1)
		c.interrupt()
		c.wait()
	}
	mirror("_muster/", "to/", "to/configured")
	r.run("", "get to/ --prefix", 0, "!secret")

	r.run("", "del _muster/ --prefix", 0)
	r.run("", "put to/config/next/app/k secret", 0)
	r.run("", "put to/last v", 0)
	mirror("to/", "_muster/", "_muster/last")
	r.run("", "undo _muster/config/ --to 4 --include-system --yes", 0, offer)
	r.run(`[{"key":"`+offer+`","flags":0,"value":"c2VjcmV0"}]`, "import - --include-system --yes", 0, offer)
	r.run("", "get _muster/ --prefix", 0, "kept", "!secret")
}
