package v3rpc

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/retry"
)

const (
	// keyWork is the work of examining one key. The unit of work is copying one byte into a reply.
	keyWork = 128
	// opWork is the fixed work of one operation or comparison.
	opWork = 4 << 10
	// slowWork is the least work for which a write counts as slow. It equals examining 65,536 keys
	// or copying 8 MiB, either of which takes a few milliseconds.
	slowWork = 8 << 20
	// restFactor is the pause after a slow write, as a multiple of the write's duration.
	restFactor = 3
	// workTime caps the time per unit of work when the pause is computed. A write that took longer
	// was waiting for a quorum or a disk, and such waiting does not block other writes.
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
	accounts *budget.Turns
	running  chan struct{} // semaphore of size one; guards the fields below

	index          uint64    // the applied index when the last slow write began
	restUntil      time.Time // when the pause after the last slow write ends
	ended          time.Time
	lastOtherWrite time.Time // when other writes were last seen
}

func newSlowWrites(n Node) *slowWrites {
	return &slowWrites{node: n, accounts: budget.NewTurns(1), running: make(chan struct{}, 1)}
}

// queue waits until the account's earlier slow writes have ended.
func (s *slowWrites) queue(caller context.Context, account string) (leave func(), err error) {
	ctx, cancel := context.WithTimeoutCause(caller, budget.MaxWait, budget.ErrExhausted)
	defer cancel()
	if leave, err = s.accounts.Enter(ctx, account); err != nil {
		return nil, context.Cause(ctx)
	}
	return leave, nil
}

// enter waits for the member's only slot for slow writes. The caller must have called queue and
// reserved the write's memory. The caller must then call the returned function begin when it
// proposes the write, and must always call leave.
func (s *slowWrites) enter(caller context.Context, work int64) (begin, leave func(), err error) {
	ctx, cancel := context.WithTimeoutCause(caller, budget.MaxWait, budget.ErrExhausted)
	defer cancel()
	select {
	case s.running <- struct{}{}:
	case <-ctx.Done():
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

// rest waits until the pause after the last slow write is over. It does not wait if there were no
// other writes recently. It detects those from the growth of the log index, so writes made through
// other members count too. It returns false if ctx ends first.
func (s *slowWrites) rest(ctx context.Context) bool {
	if s.node.View().Index > s.index+1 {
		s.lastOtherWrite = s.ended
	}
	if time.Since(s.lastOtherWrite) > otherWritersWindow || !time.Now().Before(s.restUntil) {
		return true
	}
	return retry.Sleep(ctx, time.Until(s.restUntil))
}
