package node

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/base/retry"
)

// Each member reads the other voters' clocks, so that it can date credentials correctly even if its
// own clock is wrong. A reading is kept as the time that the voter's clock showed at this member's
// origin. It therefore stays true when the local clock is set, and while that voter is down.

const (
	// clockQuestion asks for a member's clock.
	clockQuestion = "clock/1"
	clockInterval = 30 * time.Second
	// clockTimeout bounds the error of a reading, and is also the delay after a failed one.
	clockTimeout = 2 * time.Second
)

// clockBounds holds two readings, in Unix nanoseconds. A majority of the voters' clocks is at or
// after earliest, and a majority is at or before latest.
type clockBounds struct{ earliest, latest int64 }

// ClockSkew returns how far this member's clock is ahead of a majority of the voters' clocks, or a
// negative duration if it is behind. It returns 0 unless such a majority is known to differ by more
// than [moment.Skew].
func (n *Node) ClockSkew() time.Duration {
	bounds := n.clocks.Load()
	if bounds == nil {
		return 0
	}

	own := n.cfg.Wall().UnixNano() - int64(n.now())
	skew := time.Duration(own - min(max(own, bounds.earliest), bounds.latest))
	if skew.Abs() <= moment.Skew {
		return 0
	}
	return skew
}

// AgreedTime returns the current time, corrected by [Node.ClockSkew].
func (n *Node) AgreedTime() time.Time { return n.cfg.Wall().Add(-n.ClockSkew()) }

// LatestTime returns the latest time that it can be, provided that a majority of three or more voters
// have correct clocks. Unlike ClockSkew, it needs only the clocks of a quorum, including this one.
func (n *Node) LatestTime() (unixNano int64, known bool) {
	reading := n.quorumClock.Load()
	return max(n.AgreedTime().UnixNano(), reading+int64(n.now())), reading != 0
}

// withClockAnswer extends a Config.Answer to clockQuestion. It returns nil for nil.
func (n *Node) withClockAnswer(answer func([]byte) []byte) func([]byte) []byte {
	if answer == nil {
		return nil
	}

	return func(question []byte) []byte {
		if string(question) != clockQuestion {
			return answer(question)
		}
		return binary.BigEndian.AppendUint64(nil, uint64(n.cfg.Wall().UnixNano()))
	}
}

// A peerClock is what a member knows about another voter's clock.
type peerClock struct {
	reading   int64         // 0 if there is none
	connected time.Time     // the start of the connection when the voter was last asked
	due       time.Duration // when to ask again
}

// watchClocks keeps n.clocks current until the member stops.
func (n *Node) watchClocks() {
	peers := map[uint64]peerClock{}
	var lastSkew time.Duration
	var readings []int64

	for n.cfg.Answer != nil && retry.Sleep(n.ctx, n.clockPoll()) {
		// After a jump the readings may be at fault, because a suspend stops the monotonic clock.
		skew := n.ClockSkew()
		jumped := (skew - lastSkew).Abs() > moment.Skew
		lastSkew, readings = skew, readings[:0]

		clocks := 1
		for _, id := range n.View().ConfState.GetVoters() {
			if id == n.Member.ID {
				continue
			}
			clocks++
			peers[id] = n.readClock(id, peers[id], jumped)
			if reading := peers[id].reading; reading != 0 {
				readings = append(readings, reading)
			}
		}
		n.clocks.Store(findBounds(readings, clocks/2+1))
		n.quorumClock.Store(findQuorumClock(readings, clocks))
	}
}

// clockPoll returns how long watchClocks sleeps. A member that has just started needs its readings
// soon. Later, frequent wake-ups would be much of an idle member's CPU time.
func (n *Node) clockPoll() time.Duration {
	if n.clocks.Load() == nil && n.now() < clockInterval && !n.solo.Load() {
		return n.cfg.Tick
	}
	return n.cfg.electionTimeout()
}

// readClock returns c with a new reading, if one is due or forced and the voter answers.
func (n *Node) readClock(id uint64, c peerClock, force bool) peerClock {
	connected, began := n.peers.ActiveSince(id), n.now()
	if connected.IsZero() || (!force && connected.Equal(c.connected) && began < c.due) {
		return c
	}

	ctx, cancel := context.WithTimeout(n.ctx, clockTimeout)
	defer cancel()
	answer, err := n.Query(ctx, id, []byte(clockQuestion))
	now := n.now()

	c.connected, c.due = connected, now+clockInterval
	switch {
	case err != nil || now-began > clockTimeout:
		c.due = now + clockTimeout
	case len(answer) == 8:
		c.reading = int64(binary.BigEndian.Uint64(answer)) - int64(now)
	}
	return c
}

// findBounds sorts the readings and returns their bounds, or nil if they are not a majority.
func findBounds(readings []int64, majority int) *clockBounds {
	if len(readings) < majority {
		return nil
	}

	slices.Sort(readings)
	return &clockBounds{earliest: readings[len(readings)-majority], latest: readings[majority-1]}
}

// findQuorumClock returns the latest among the earliest readings that form a quorum with this member's
// clock. It returns 0 if there are too few readings, or too few clocks to outvote one.
func findQuorumClock(readings []int64, clocks int) int64 {
	if clocks < 3 || len(readings) < clocks/2 {
		return 0
	}

	slices.Sort(readings)
	return readings[clocks/2-1]
}
