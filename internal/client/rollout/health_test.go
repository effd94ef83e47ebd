package rollout

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

func TestAFailureVetoesEarlyOnlyIfItLasts(t *testing.T) {
	// Each letter is the check that fails in one of the polls, two seconds apart.
	// A dot is none, and "!" an outage of the cluster.
	for polls, want := range map[string]string{
		"..aaaaaaaaaaaaaa":  "a" + lastingRemedy,
		"..aaaaaaaaaaaaa..": "", // a warm-up
		"aaaaaaaa.aaaaaaaa": "",
		"aaaaaaaabbbbbbbb":  "",
		"aaaaaaaa!aaaaaaaa": "",
	} {
		p := planner{Pause: CheckDelay}
		for i, check := range strings.Split(polls, "") {
			switch now := time.Unix(int64(2*i), 0); check {
			case "!":
				p.noteOutage()
			case ".":
				p.noteFailures(nil, now)
			default:
				p.noteFailures(map[string]string{check: check}, now)
			}
		}
		if p.failure != want {
			t.Errorf("%s: got the failure %q, want %q", polls, p.failure, want)
		}
	}
}

func TestALongPauseToleratesALongerWarmUp(t *testing.T) {
	p := planner{Pause: 200 * time.Second}
	for _, second := range []int64{1, 51, 52} {
		p.noteFailures(map[string]string{"a": "a"}, time.Unix(second, 0))
		if failed := p.failure != ""; failed != (second == 52) {
			t.Errorf("at second %d: got the failure %q", second, p.failure)
		}
	}
}

func TestNothingVetoesEarlyWhileATemplateHasTheOffer(t *testing.T) {
	readers := []Reader{
		{Rank: 1, Program: "shop.py"},
		{Rank: 2, Program: "/etc/shop.conf"},
	}
	for admitted, want := range []bool{false, true, false} {
		p := planner{contact: 1}
		s := Status{Readers: readers, Offer: &configrecord.Offer{Admit: int64(admitted), Admitted: admitted}}
		if got := p.mayVetoEarly(s); got != want {
			t.Errorf("with %d readers admitted: got %v, want %v", admitted, got, want)
		}
	}
}
