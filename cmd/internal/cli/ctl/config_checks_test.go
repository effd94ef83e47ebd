package ctl

import (
	"cmp"
	"strconv"
	"strings"
	"testing"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// setChecks stores the health of an instance. Each letter is the status of one of the checks a, b and
// so on: passing, warning, critical, or "e" for a failure that was detected early.
func (r settingRig) setChecks(a *discovery.Announcement, letters string) {
	h := registry.Health{Status: registry.StatusPassing, Checks: map[string]registry.Status{}}
	statuses := map[rune]registry.Status{'p': registry.StatusPassing, 'w': registry.StatusWarning}
	for i, letter := range letters {
		id := string(rune('a' + i))
		h.Checks[id] = cmp.Or(statuses[letter], registry.StatusCritical)
		h.Status = registry.Worst(h.Status, h.Checks[id])
		if letter == 'e' {
			h.Provisional = append(h.Provisional, id)
		}
	}
	reg := registry.New(registry.Config{Store: r.client})
	r.check(reg.SetHealth(r.t.Context(), r.leaseOf(a), map[registry.Ref]registry.Health{registry.Ref(a.Ref()): h}))
}

// offer leaves a rollout of "new" in its first stage, without a publisher.
func (r settingRig) offer() {
	r.follow(r.client, "h1", "h2")
	c := r.publishUntil("new", "1 of 2 readers")
	c.interrupt()
	c.wait()
}

// resume ends the rollout that offer began. It expects the veto, or success if that is empty.
func (r settingRig) resume(flags, veto string) {
	r.t.Helper()
	command := "config publish app/k - --service web " + flags
	if veto == "" {
		r.run("new", command, 0, "Published")
	} else {
		r.run("new", command, exitError, veto, "offered to 1 reader")
	}
}

func TestACheckVetoesIfItIsWorseThanAtTheOffer(t *testing.T) {
	slot.Parallel(t)
	const warns = "the check b of the instance web.default/one passed, and now warns"
	for name, c := range map[string]struct{ states, pause, veto string }{
		"begins to warn":          {"pp pw", "0s", warns},
		"standing warning":        {"wp wp", "1s", ""},
		"warns again":             {"wp pp wp", "0s", ""},
		"brief outage":            {"wp wc wp", "0s", ""},
		"another begins to warn":  {"wp ww", "0s", warns},
		"the warning moves":       {"wp pw", "0s", warns},
		"standing warning fails":  {"wp cp", "0s", "is now critical"},
		"standing failure":        {"cp cp", "1s", ""},
		"provisional, at the end": {"pp pe", "0s", "is now critical"},
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			r := newSettingRig(t)
			a, states := r.announce("one"), strings.Fields(c.states)
			r.setChecks(a, states[0])
			r.offer()
			for _, s := range states[1:] {
				r.setChecks(a, s)
			}
			r.resume("--pause "+c.pause, c.veto)
		})
	}
}

func TestOnlyAConfirmedFailureEndsAPauseEarly(t *testing.T) {
	slot.Parallel(t)
	for state, early := range map[string]bool{"c": true, "w": true, "e": false} {
		t.Run(state, func(t *testing.T) {
			slot.Parallel(t)
			r := newSettingRig(t)
			a := r.announce("one")
			r.setChecks(a, "p")
			r.offer()
			r.setChecks(a, state)

			// A publisher asks for confirmation when the pause is over, and the withdrawal keeps that mark.
			s, err := rollout.Read(t.Context(), r.client, "app/k")
			r.check(err)
			c := r.start("new", "config publish app/k - --service web --pause 35s")
			if got := !r.pauseEnded(s); got != early {
				t.Errorf("got an early veto = %v, want %v", got, early)
			}
			r.expect(c, exitError, "web.default/one", "offered to 1 reader")
		})
	}
}

// pauseEnded reports whether the offer of s had asked for confirmation when its withdrawal began.
func (r settingRig) pauseEnded(s rollout.Status) bool {
	for batch, err := range r.client.Watch(r.t.Context(), configrecord.OfferKey(s.Key), sdk.WithRev(s.Offer.Step)) {
		r.check(err)
		for _, e := range batch.Events {
			if o := configrecord.ParseOffer(e.KV.Value, 0, 0); o.Failure != "" {
				return o.Confirm
			}
		}
	}
	return false
}

func TestFewerThanHalfOfTheInstancesMayLeave(t *testing.T) {
	slot.Parallel(t)
	const exits, gone = "--allow-exits", "is gone without a drain"
	for name, c := range map[string]struct {
		instances, leaving int
		last               string // the checks of those that leave, if they have any
		then               string // what follows each departure
		flags, veto        string
	}{
		"one of three":         {3, 1, "", "", exits, ""},
		"one with a check":     {3, 1, "p", "", exits, ""},
		"without the flag":     {3, 1, "", "", "", gone},
		"after failing":        {3, 1, "c", "", exits, gone},
		"after a new warning":  {3, 1, "w", "", exits, gone},
		"half":                 {4, 2, "", "", exits, "2 of 4 instances have left"},
		"each copy":            {3, 3, "", "", exits, gone},
		"each copy, replaced":  {3, 3, "", "replace", exits, "3 of 3"},
		"one, repeatedly":      {3, 1, "", "repeat", exits, ""},
		"each one, repeatedly": {3, 3, "", "repeat", exits, "has failed repeatedly"},
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			r := newSettingRig(t)
			var all []*discovery.Announcement
			for i := range c.instances {
				all = append(all, r.announce(strconv.Itoa(i)))
				if c.last != "" {
					r.setChecks(all[i], "p")
				}
			}
			r.offer()

			for _, a := range all[:c.leaving] {
				if c.last != "" {
					r.setChecks(a, c.last)
				}
				r.check(a.Close(t.Context()))
				switch id := a.Ref().ID; c.then {
				case "replace":
					r.announce("new-" + id)
					r.announce("newer-" + id)
				case "repeat":
					r.check(r.announce(id).Close(t.Context()))
					r.announce(id)
				}
			}
			r.resume("--pause 0s "+c.flags, c.veto)
		})
	}
}

func TestTheDefaultPauseOutlastsSlowChecks(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	reg := registry.New(registry.Config{Store: r.client})
	a := r.announce("one")
	preview := func(seconds map[string]uint32, flags string, texts ...string) {
		t.Helper()
		r.check(reg.SetHealth(t.Context(), r.leaseOf(a), map[registry.Ref]registry.Health{registry.Ref(a.Ref()): {
			Status: registry.StatusPassing, FailSeconds: seconds,
			Checks: map[string]registry.Status{"http": registry.StatusPassing, "disk": registry.StatusPassing},
		}}))
		r.run("new", "config publish app/k - --service web --dry-run "+flags, 0, texts...)
	}

	preview(map[string]uint32{"http": 95}, "", "each stage lasts 1m40s", "!Warning", "!must fail within")
	preview(map[string]uint32{"http": 95}, "--pause 1m", "check http of web.default needs --pause 1m40s")
	preview(map[string]uint32{"http": 95, "disk": 300}, "", "each stage lasts 5m5s", "!Warning")
	preview(map[string]uint32{"http": 95, "disk": 301}, "", "lasts 1m40s", "disk of web.default needs --pause 5m6s")

	r.setChecks(r.announce("on-an-earlier-agent"), "p")
	preview(map[string]uint32{"disk": 3605}, "", "must fail within 40s", "needs --pause 1h0m10s")
}
