package counter

import (
	"context"
	"math"
	"math/rand/v2"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

const (
	// roundTripsEach is the mean pause for each rival, in round trips.
	roundTripsEach = 2.5
	// A winner with at most fewRivals does not pause, which would only leave the counter idle.
	fewRivals = 12
	// memory is the part of the rivals that is remembered from one addition to the next.
	memory    = 0.9
	maxRivals = 512
	maxPause  = 2 * time.Second // limits the mean
)

// A pace spreads the attempts of clients that compete for a counter.
//
// Attempts come in pairs. The first uses a remembered value, so its failure says only that someone
// has added since. It reads the current value, and the second follows at once. The counter is
// contended if that fails too, or if someone gets in between two additions that follow each other
// directly. From then on the client pauses after every pair that it loses, in proportion to the number
// of its rivals: the other Counters that have recently added. If they are many, it pauses after a win
// too. It forgets them gradually while it keeps adding, and at once if it stays away for longer than
// its pause.
type pace struct {
	due       time.Time     // when the next pair may begin
	rivals    float64       // less than a half if the counter is not contended
	roundTrip time.Duration // of the last attempt
	since     int64         // rivals have added after this revision; zero until it is known
	second    bool          // the first attempt of a pair has failed
}

// begin starts an addition. The counter was last seen at the given revision.
func (p *pace) begin(seen int64) {
	if time.Since(p.due) >= min(p.roundTrip, maxPause)/2 {
		*p = pace{}
		return
	}
	p.rivals, p.since, p.second = p.rivals*memory, seen, false
}

// wait blocks until the next attempt is due, and reports false if ctx ends first.
func (p *pace) wait(ctx context.Context) bool {
	d := time.Until(p.due)
	return d <= 0 || retry.Sleep(ctx, d)
}

// listRivals returns the reads that a failed attempt must pass to lost. Every addition writes its
// Counter's key under the prefix.
func (p *pace) listRivals(prefix string) []sdk.Op {
	if p.since == 0 {
		return nil
	}
	return []sdk.Op{sdk.OpGet(prefix,
		sdk.WithPrefix(), sdk.WithMinModRev(p.since+1), sdk.WithKeysOnly(), sdk.WithLimit(maxRivals))}
}

// lost records a failed attempt that saw the counter at the given revision.
func (p *pace) lost(took time.Duration, seen int64, rivals []sdk.OpResult) {
	if len(rivals) > 0 {
		p.rivals = max(p.rivals, float64(len(rivals[0].Get.KVs)), 1)
	} else {
		p.since = seen
	}
	if p.second = !p.second; p.second {
		p.roundTrip = took
		return
	}
	// A single rival may add in a loop, unaware of this client. Only persistence gets past it.
	p.pause(p.rivals-1, took)
}

// won records a successful attempt.
func (p *pace) won(took time.Duration) { p.pause(p.rivals-fewRivals, took) }

func (p *pace) pause(rivals float64, took time.Duration) {
	// One of the attempts may have waited through an outage.
	each := roundTripsEach * float64(min(took, p.roundTrip))
	mean := min(time.Duration(each*max(math.Round(rivals), 0)), maxPause)
	p.due, p.roundTrip = time.Now().Add(mean/2+rand.N(mean+1)), took
}
