package v3rpc

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/fairshare"
)

const (
	// keyWork is the estimated cost of examining one key, in units of work. One unit is the cost of
	// copying one byte into a reply.
	keyWork = 128
	// opWork is the fixed cost of one operation or comparison, in the same unit as keyWork.
	opWork = 4 << 10
	// slowWork is the amount of estimated work at which a write counts as slow. It corresponds to
	// examining 65,536 keys or copying 8 MiB, either of which takes a few milliseconds.
	slowWork = 8 << 20
	// restFactor is the pause after a slow write, as a multiple of the write's duration.
	restFactor = 3
	// workTime is the most time that one unit of work is assumed to take when the pause after a
	// slow write is computed. Any further time was spent waiting for a quorum or a disk, which does
	// not block other writes.
	workTime = 16 * time.Nanosecond
	// longestRest caps the pause, so that the next slow write can start before it times out.
	longestRest = budget.MaxWait * 3 / 4
	// otherWritersWindow is how long other writers count as active after their last write.
	otherWritersWindow = 10 * time.Second
)

// slowWrites inserts pauses between slow writes. A write is slow if it reads so much data that
// applying it holds up all other writes. A member runs one slow write at a time, alternating
// between accounts. While the cluster has other writers, slow writes get a quarter of the time.
type slowWrites struct {
	node     Node
	accounts *fairshare.Gate
	running  chan struct{} // semaphore of size one; guards the fields below

	index          uint64    // the applied index when the last slow write began
	restUntil      time.Time // when the pause after the last slow write ends
	ended          time.Time
	lastOtherWrite time.Time // when other writes were last seen
}

func newSlowWrites(n Node) *slowWrites {
	return &slowWrites{node: n, accounts: fairshare.NewUserGate(1), running: make(chan struct{}, 1)}
}

// queue makes a slow write wait until the earlier slow writes of the same account have ended.
func (s *slowWrites) queue(caller context.Context, account string) (leave func(), err error) {
	ctx, cancel := context.WithTimeoutCause(caller, budget.MaxWait, budget.ErrExhausted)
	defer cancel()
	if leave, err = s.accounts.Enter(ctx, account); err != nil {
		return nil, context.Cause(ctx)
	}
	return leave, nil
}

// enter waits for the member's single slot for slow writes. The caller must already have called
// slowWrites.queue and reserved the write's memory.
//
// It returns two functions. Call begin() when proposing the write. Always call leave() at the end.
func (s *slowWrites) enter(caller context.Context, work int64) (begin, leave func(), err error) {
	ctx, cancel := context.WithTimeoutCause(caller, budget.MaxWait, budget.ErrExhausted)
	defer cancel()
	if !chanutil.Acquire(ctx, s.running) {
		return nil, nil, context.Cause(ctx)
	}
	var began time.Time
	leave = func() {
		if !began.IsZero() {
			s.ended = time.Now()
			s.restUntil = s.ended.Add(restAfter(s.ended.Sub(began), work))
		}
		<-s.running
	}
	if !s.rest(ctx) {
		leave()
		return nil, nil, context.Cause(ctx)
	}
	return func() { began, s.index = time.Now(), s.node.View().Index }, leave, nil
}

// restAfter returns the pause after a write with the given duration and estimated work.
func restAfter(took time.Duration, work int64) time.Duration {
	return min(restFactor*min(took, time.Duration(work)*workTime), longestRest)
}

// rest waits until the pause after the last slow write is over. It returns false if ctx ends first.
//
// The pause is skipped if there were no other writes recently. Other writes are detected from the
// growth of the log index, so writes made through other members count too.
func (s *slowWrites) rest(ctx context.Context) bool {
	if s.node.View().Index > s.index+1 {
		s.lastOtherWrite = s.ended
	}
	if time.Since(s.lastOtherWrite) > otherWritersWindow || !time.Now().Before(s.restUntil) {
		return true
	}
	return retry.Sleep(ctx, time.Until(s.restUntil))
}
