package v3rpc

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/retry"
)

const (
	// keyWork is the work of examining a key, in bytes copied into a reply.
	keyWork = 128
	// opWork is that of an operation or a comparison, whatever its range.
	opWork = 4 << 10
	// slowWork is the work from which a write is slow: 65,536 keys or 8 MiB, some milliseconds.
	slowWork = 8 << 20
	// restFactor is the rest after a slow write, as a multiple of its time.
	restFactor = 3
	// workTime is the most time that a unit of work is taken to need. A write that takes longer has
	// waited for a quorum or a disk, which holds up nobody else.
	workTime = 16 * time.Nanosecond
	// longestRest leaves the next slow write time to begin before it is refused.
	longestRest = budget.MaxWait * 3 / 4
	// companyMemory is how long other writers count as present after their last write.
	companyMemory = 10 * time.Second
)

// slowWrites spaces out the writes that read so much that all other writes wait while they are
// applied. A member has one under way at a time, and accounts take turns. While anything else is
// written to the cluster, they get a quarter of the time.
type slowWrites struct {
	node     Node
	accounts *budget.Turns
	running  chan struct{} // holds a token for the write that has the turn, and so guards the rest

	index   uint64    // the applied index when the last one began
	rested  time.Time // the end of the rest after it
	ended   time.Time
	company time.Time // when other writes were last seen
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

// enter waits for the member's turn, for a write that has passed queue and has its room. The caller
// calls begin when it proposes the write, and leave in any case.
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
			s.rested = s.ended.Add(restAfter(s.ended.Sub(began), work))
		}
		<-s.running
	}
	if !s.rest(ctx) {
		leave()
		return nil, nil, context.Cause(ctx)
	}
	return func() { began, s.index = time.Now(), s.node.View().Index }, leave, nil
}

// restAfter returns the rest after a write that was expected to be so much work.
func restAfter(took time.Duration, work int64) time.Duration {
	return min(restFactor*min(took, time.Duration(work)*workTime), longestRest)
}

// rest waits after the last slow write, unless that has been the only writer. The log shows the
// writers at all members.
func (s *slowWrites) rest(ctx context.Context) bool {
	if s.node.View().Index > s.index+1 {
		s.company = s.ended
	}
	if time.Since(s.company) > companyMemory || !time.Now().Before(s.rested) {
		return true
	}
	return retry.Sleep(ctx, time.Until(s.rested))
}
