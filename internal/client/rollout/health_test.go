package rollout

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

func TestAFailureVetoesEarlyOnlyIfItLasts(t *testing.T) {
	// Each letter is the check that fails in one second. A dot is none, and "!" an outage of the cluster.
	for polls, want := range map[string]string{
		"..aaaaaaaaaaaa":     "a" + lastingRemedy,
		"..aaa.............": "",
		"aaaaaaaa.aaaaaaaa":  "",
		"aaaaaaaabbbbbbbb":   "",
		"aaaaaaaa!aaaaaaaa":  "",
	} {
		p := planner{Options: Options{Pause: CheckDelay}}
		for second, check := range strings.Split(polls, "") {
			switch now := time.Unix(int64(second), 0); check {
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

func TestNothingVetoesEarlyWhileATemplateHasTheOffer(t *testing.T) {
	readers := []Reader{
		{Rank: 1, Report: configrecord.Report{Program: "shop.py"}},
		{Rank: 2, Report: configrecord.Report{Program: "/etc/shop.conf"}},
	}
	for admitted, want := range []bool{false, true, false} {
		p := planner{contact: 1}
		s := Status{Readers: readers, Offer: &configrecord.Offer{Admit: int64(admitted), Admitted: admitted}}
		if got := p.mayVetoEarly(s); got != want {
			t.Errorf("with %d readers admitted: got %v, want %v", admitted, got, want)
		}
	}
}
