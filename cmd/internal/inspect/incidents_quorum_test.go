package inspect

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/keyspace"
)

func TestOnlyAPeerThatKeptItsQuorumRefutesALoss(t *testing.T) {
	const cutOff, lost = "m3 was cut off", "m3 has no quorum"
	alone := stateWithTrouble("no_quorum", "need", 2, "voters", 3, "members", "m1, m2")
	// Each character is a review at which the peer has a quorum, has none, or is frozen.
	for reviews, want := range map[string]string{
		"qqqqqq": cutOff, "nqqqqq": cutOff,
		"nnnnnq": lost, "qqqnnq": lost, "ffffff": lost, "fffffq": lost, "f": lost,
	} {
		f, peer := newIncidentFixture(t), new(incidentTracker)
		peer.update(&review{current: true}, f.now)
		for _, c := range reviews {
			f.review(alone, false)
			if c != 'f' {
				peer.update(&review{current: c == 'q'}, f.now)
			}
		}

		f.review(problem.State{}, true)
		f.log.Add(f.tracker.correctOwnView([]reply{{received: f.now, QuorumFor: peer.quorumFor(f.now)}}, "m3")...)
		got := f.expect("cluster/no_quorum ended", keyspace.Root)
		if !strings.Contains(got, want) || strings.Contains(got, "critical") != (want == lost) {
			t.Errorf("%s: got %s, want %q", reviews, got, want)
		}

		if want == cutOff {
			f.review(alone, false)
			f.expect("cluster/no_quorum ended, cluster/no_quorum ongoing", keyspace.Root)
		}
	}
}

func TestOnlyAMemberWithAQuorumBlamesAPeer(t *testing.T) {
	f, state := newIncidentFixture(t), stateWithTrouble("silent", "member", "m1", "error", "timed out")
	f.review(state, false)
	f.expect("", keyspace.Root)
	f.review(state, true)
	f.expect("cluster/silent/m1 ongoing", keyspace.Root)
}
