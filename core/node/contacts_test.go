package node

import (
	"testing"
	"time"
)

// In a script, '.' is a tick after half an election timeout, ':' a tick after a whole one, '+' a
// short delay, 'P' a pause, 'L' this member becoming the leader, 'h' a message from the peer, and
// 'x' the loss of the peer's connection.
func TestInContactAndNeverHeard(t *testing.T) {
	const contact, never, neither = "in contact", "never heard", ""
	for script, want := range map[string]string{
		"L..": contact, "Lx..": neither, "L..+": never, "hL..+": neither, "h+L..+": never,
		"L...hx..": contact, "L...h..+": neither, "L...h:": contact, "L...h...h": contact,
		"L.Ph": neither, "L.P.h": neither, "L.P.h.": neither, "L.P..h": contact, "L.P..h.": contact, "L.P.P.h": neither,
		"L.P.": neither, "L.P....": neither, "L.P....+": never, "PL.": contact,
	} {
		connected := true
		c := &contacts{lastHeard: map[uint64]time.Duration{}, base: &base{now: time.Minute, cfg: StepperConfig{
			ID: 1, ElectionTimeout: time.Second, ConnectedSince: func(uint64) (time.Duration, bool) { return 0, connected },
		}}}
		for _, step := range script {
			c.now += map[rune]time.Duration{'.': time.Second / 2, ':': time.Second, '+': 1, 'P': time.Second + 1}[step]
			switch step {
			case '.', ':':
				c.tick()
			case 'L':
				c.leaderSince = c.now
			case 'h':
				c.recordMessage(2)
			case 'x':
				connected = false
			}
		}
		if c.inContact(2) != (want == contact) || c.neverHeard(2) != (want == never) || !c.inContact(1) {
			t.Errorf("%s: in contact: %t, never heard: %t; want %q", script, c.inContact(2), c.neverHeard(2), want)
		}
	}
}

func TestNewLeaderWaitsAnElectionTimeoutForPeers(t *testing.T) {
	c := newGroupFromSpec(t, "vvv")
	c.isolate(3)
	c.elect(2)
	for tick := range 12 {
		if got := c.steps[2].contacts.inContact(3); got != (tick <= 10) {
			t.Errorf("after %d ticks: peer in contact: %t", tick, got)
		}
		c.tick()
	}
}
