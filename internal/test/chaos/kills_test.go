package chaos

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/slot"
)

// victims selects the members to kill.
type victims uint8

const (
	anyOne victims = iota
	theLeader
	anyTwo
	all
)

func (v victims) String() string {
	return [...]string{"one member", "the leader", "two members", "all members"}[v]
}

// draw picks victims at random. It favours choices that keep a quorum, so that clients make
// progress.
func draw(rng *rand.Rand) victims {
	return oneOf(rng, share[victims]{35, anyOne}, share[victims]{30, theLeader}, share[victims]{15, anyTwo}, share[victims]{20, all})
}

// hit kills the selected members simultaneously. In the map "count", it tallies the state that each
// member was in when it was killed.
func (l *load) hit(rng *rand.Rand, v victims, count map[killed]int) (hit int) {
	targets := slices.Clone(l.members)
	rng.Shuffle(len(targets), func(i, j int) { targets[i], targets[j] = targets[j], targets[i] })
	if v == theLeader {
		if leader := l.lookForLeader(); leader != nil { // if there is no leader, any member will do
			targets[0] = leader
		}
	}
	n := min(len(targets), map[victims]int{anyOne: 1, theLeader: 1, anyTwo: 2, all: len(targets)}[v])
	for _, m := range targets[:n] {
		k := m.kill()
		count[k]++
		if k != nobody {
			hit++
		}
	}
	return hit
}

// killLoad is the client load while members are killed.
var killLoad = rates{pace: 10 * time.Millisecond, ballast: 32 << 10, ballastPace: 50 * time.Millisecond}

func TestKillsLoseNoDataAndNeedNoRepair(t *testing.T) {
	kills := *killCount
	if kills == 0 {
		kills = 6
	}
	killAtAnyMoment(t, 3, kills)
}

func TestSingleMemberRecoversFromSIGKILL(t *testing.T) { killAtAnyMoment(t, 1, 6) }

func killAtAnyMoment(t *testing.T, members, kills int) {
	slot.Parallel(t)
	seed := seed()
	t.Logf("%d kills, seed %d", kills, seed)
	rng := rand.New(rand.NewPCG(seed, 1))
	c := startCluster(t, loopback(members))
	l := newLoad(c, seed)
	l.startClients(killLoad)
	began := time.Now()
	outages := map[string][]time.Duration{}
	done, burst, from, count := 0, 0, l.now(), map[killed]int{}
	for done < kills {
		if burst == 0 {
			from = l.now()
		}
		v := draw(rng)
		if l.hit(rng, v, count) > 0 {
			done++
			burst++
		}
		// Half of the kills happen after writes resume. The others interrupt recovery from the
		// previous kill: startup, log replay, election or catch-up.
		if burst == 0 || rng.IntN(2) == 0 && done < kills {
			l.pause(time.Duration(rng.IntN([]int{300, 1500}[rng.IntN(2)])) * time.Millisecond)
			continue
		}
		l.awaitWrites()
		what := "kills in a row"
		if burst == 1 {
			what = "a kill of " + v.String()
		}
		outages[what] = append(outages[what], l.outage(from))
		burst = 0
		if rng.IntN(4) == 0 {
			l.awaitReady(l.members...)
		}
		l.pause(time.Duration(rng.IntN(300)) * time.Millisecond)
	}
	took := time.Since(began)
	v := l.verify()
	l.judge(v)
	t.Logf("%d kills in %v, of %d serving processes and %d that were only starting\n%s", done, took.Round(time.Second), count[serving], count[starting], l.report(v))
	for _, what := range sortedKeys(outages) {
		d := outages[what]
		t.Logf("no write was acknowledged after %s (%d times): median %v, longest %v", what, len(d), ms(median(d)), ms(slices.Max(d)))
	}
}
