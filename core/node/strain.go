package node

import (
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/core/overload"
)

// stuckTimeouts is the number of election timeouts after which a member that cannot write committed
// entries counts as stuck.
const stuckTimeouts = 5

// strain tracks whether the member is overloaded or stuck. Any goroutine may read its atomic fields.
type strain struct {
	*base
	detector overload.Detector
	load     atomic.Pointer[overload.State]

	applied uint64        // as of the last tick
	behind  time.Duration // for how long a read has needed the entry after that
	stuck   atomic.Bool
}

// observeLoad runs the detector of overload, and logs its changes.
func (s *strain) observeLoad() overload.State {
	var sample overload.Sample
	if s.cfg.Load != nil {
		sample = s.cfg.Load()
	}
	before, state := *s.load.Load(), s.detector.Observe(s.now, sample)
	if state != before {
		s.load.Store(new(state))
	}

	switch {
	case state.ExcusesSilence == before.ExcusesSilence:
	case state.ExcusesSilence:
		s.cfg.Logger.Warn("many hosts are waiting for this member; silent hosts keep their traffic meanwhile, "+
			"and no lease expires if this member leads", "connecting", sample.Handshakes)
	case state.Overloaded:
		s.cfg.Logger.Warn("hosts have been waiting for too long; leases expire again: " +
			"give the members more CPU time, or find the clients that keep reconnecting")
	default:
		s.cfg.Logger.Info("hosts no longer wait for this member")
	}
	return state
}

// observeProgress updates the field stuck. committed is the highest index that a read has needed.
func (s *strain) observeProgress(elapsed time.Duration, committed uint64) {
	s.behind += elapsed
	applied := s.r.AppliedIndex()
	waitsForDisk := applied < committed && s.r.InFlight() > 0 && s.leader != s.cfg.ID
	if applied != s.applied || !waitsForDisk {
		s.applied, s.behind = applied, 0
	}

	stuck := s.behind >= stuckTimeouts*s.cfg.ElectionTimeout
	if wasStuck := s.stuck.Swap(stuck); stuck && !wasStuck {
		s.cfg.Logger.Warn("this member cannot write what the others have committed; " +
			"it refuses requests that require a leader until it can: check its disk")
	}
}

// Overload returns the state of the member's detector of overload. It is safe for concurrent use.
func (s *Stepper) Overload() overload.State { return *s.strain.load.Load() }

// Overload is [Stepper.Overload].
func (n *Node) Overload() overload.State { return n.Step.Overload() }

// Stuck reports whether this member is a follower whose disk hangs while the others commit.
// Its clients should use another member.
func (n *Node) Stuck() bool { return n.Step.strain.stuck.Load() }
