package ctl

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// announce registers an instance of web.
func (r settingRig) announce(id string) *discovery.Announcement {
	a, err := discovery.Announce(r.t.Context(), r.client, discovery.Instance{
		Svc: "web", ID: id, Endpoints: []discovery.Endpoint{{Name: "http", Addr: "127.0.0.1", Port: 80}},
	})
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { a.Close(r.t.Context()) })
	return a
}

func (r settingRig) check(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func TestAServiceVetoesOnlyForInstancesThatWereHealthy(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	ctx := t.Context()
	r.follow(r.client, "h1", "h2")
	r.run("new", publishAtOnce+" --service web", exitError, "web.default is unknown", "!+ new")
	r.run("new", publishAtOnce+" --service=", exitArgs)
	r.run("unchecked", publishAtOnce, 0, "Health was not checked")

	r.check(r.announce("broken").Report(ctx, discovery.StatusCritical, "no"))
	r.run("blind", publishAtOnce+" --service web", 0, "no healthy instance", "!not checked")

	// Each change happens while no publisher runs, so only the history shows it.
	for _, c := range []struct {
		id     string
		change func(*discovery.Announcement)
		veto   string
	}{
		{"fails", func(a *discovery.Announcement) {
			r.check(a.Report(ctx, discovery.StatusCritical, "no"))
		}, "fails was healthy, and is now critical"},
		{"vanishes", func(a *discovery.Announcement) {
			r.check(a.Close(ctx))
		}, "vanishes is gone without a drain"},
		{"recovers", func(a *discovery.Announcement) {
			r.check(a.Report(ctx, discovery.StatusCritical, "no"))
			r.check(a.Report(ctx, discovery.StatusPassing, ""))
		}, ""},
		{"warns", func(a *discovery.Announcement) {
			r.check(a.Report(ctx, discovery.StatusWarning, "slow"))
		}, "warns was healthy, and is now warning"},
		{"flaps", func(a *discovery.Announcement) {
			for range 2 {
				r.check(a.Report(ctx, discovery.StatusCritical, "no"))
				r.check(a.Report(ctx, discovery.StatusPassing, ""))
			}
		}, "flaps was healthy, and has failed repeatedly"},
		{"restarts", func(a *discovery.Announcement) {
			r.check(a.Report(ctx, discovery.StatusCritical, "no"))
			r.check(a.Close(ctx))
			r.announce("restarts")
		}, ""},
		{"crashes", func(a *discovery.Announcement) {
			for range 2 {
				r.check(a.Close(ctx))
				a = r.announce("crashes")
			}
		}, "crashes was healthy, and has failed repeatedly"},
		{"redeploys", func(a *discovery.Announcement) {
			for range 2 {
				r.check(a.Drain(ctx))
				r.check(a.Close(ctx))
				a = r.announce("redeploys")
			}
		}, ""},
		{"drains", func(a *discovery.Announcement) {
			r.check(a.Drain(ctx))
			r.check(a.Close(ctx))
		}, ""},
	} {
		a := r.announce(c.id)
		first := r.publishUntil(c.id, "1 of 2 readers")
		first.interrupt()
		first.wait()
		c.change(a)
		if c.veto == "" {
			r.run(c.id, publishAtOnce+" --service web", 0, "Published")
		} else {
			r.run(c.id, publishAtOnce+" --service web", exitError, c.veto, "offered to 1 reader")
		}
	}

	began := time.Now()
	c := r.start("slowly", "config publish app/k - --service web")
	if !c.err.wait("1 of 2 readers") {
		t.Fatalf("the rollout did not begin: %s", c.err)
	}
	s, err := rollout.Read(ctx, r.client, "app/k")
	r.check(err)
	if pause := s.Offer.Due - began.Unix(); pause < 40 {
		t.Errorf("the default pause is %d s, want 40", pause)
	}
	c.interrupt()
	c.wait()
}

func TestPublishWarnsOfChecksThatCannotVeto(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	const preview = "config publish app/k - --service web --dry-run"
	a := r.announce("one")
	r.run("new", preview, 0, "web.default has no checks")

	r.check(registry.New(registry.Config{Store: r.client}).SetHealth(t.Context(), r.leaseOf(a),
		map[registry.Ref]registry.Health{registry.Ref(a.Ref()): {
			Status: registry.StatusPassing, Checks: map[string]registry.Status{"http": registry.StatusPassing},
		}}))
	r.run("new", preview+" --pause 5s", 0, "need --pause 40s")
	r.run("new", preview, 0, "must fail within 40s", "!Warning")
}

func (r settingRig) leaseOf(a *discovery.Announcement) int64 {
	got, err := r.client.Get(r.t.Context(), a.Ref().InstanceKey())
	r.check(err)
	return got.KVs[0].Lease
}

func TestAnUnreadableServiceIsRefusedBeforeTheOffer(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	const withoutLookups = "--write app/ --write _muster/config/next/app/ --read _muster/config/readers/app/"
	r.run("", "role add root", 0)
	for name, flags := range map[string]string{"root": "", "narrow": withoutLookups, "ci": "--publish app/"} {
		if flags != "" {
			r.run("", "role set "+name+" "+flags, 0)
		}
		r.run("", "user add "+name+":pw", 0)
		r.run("", "user grant-role "+name+" "+name, 0)
	}
	r.run("", "auth enable", 0)
	root, err := sdk.Open(t.Context(), sdk.Config{Endpoints: []string{r.endpoint}, Username: "root", Password: "pw"})
	r.check(err)
	t.Cleanup(func() { root.Close() })
	r.client = root
	r.ownReader("one", nil)

	const grant = "role set ROLE --keep --publish PREFIX"
	r.run("new", publishAtOnce+" --service web -w json --user narrow:pw", exitError, "not-started", grant)
	r.run("new", publishAtOnce+" -w json --user narrow:pw", exitError, "not-started", grant, "service web.default")
	r.run("new", publishAtOnce+" --dry-run --user narrow:pw", 0, "could not publish")
	r.run("old", publishAtOnce+" --user narrow:pw", 0, "already has this value")
	r.run("new", publishAtOnce+" --service web --user ci:pw", 0, "Published")

	r.run("", "role set narrow --keep --publish app/ --user root:pw", 0)
	r.run("newer", publishAtOnce+" --user narrow:pw", 0, "Published")
}

func TestNoDiffHidesReadersErrors(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	r.follow(r.client, "h1")
	r.run("bad", publishAtOnce+" --no-diff -w json", exitError, "h1 shop refused it", "!comma")

	// Another command may end the rollout, or may have begun the withdrawal.
	for command, edit := range map[string]func(*configrecord.Offer){
		"config abort app/k":         func(o *configrecord.Offer) { o.HideErrors = true },
		publishAtOnce + " --no-diff": func(o *configrecord.Offer) { o.Failure = "h1 shop refused it: trailing comma" },
	} {
		s, err := rollout.Read(t.Context(), r.client, "app/k")
		r.check(err)
		o := configrecord.Offer{
			Version: configrecord.Version, Value: []byte("bad"), Cluster: s.Cluster, Base: s.Stored.Revision,
			Admit: s.Readers[0].Rank, Ask: s.Readers[0].Rank, Admitted: 1,
		}
		edit(&o)
		_, err = r.client.Put(t.Context(), configrecord.OfferKey("app/k"), o.Encode())
		r.check(err)
		for err == nil && (s.Offer == nil || len(s.Silent()) > 0) {
			s, err = rollout.Read(t.Context(), r.client, "app/k")
		}

		c := r.start("bad", command)
		c.wait()
		output := c.out.String() + c.err.String()
		if !strings.Contains(output, "refused") || strings.Contains(output, "comma") {
			t.Errorf("%s printed:\n%s", command, output)
		}
	}
}
