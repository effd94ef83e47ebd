package backup

import (
	"fmt"
	"sync"
	"time"
)

// An operation is a kind of work that can fail. It is the label of the metric of failures.
type operation string

const (
	opUpload  operation = "upload"
	opList    operation = "list"
	opRead    operation = "read"
	opBase    operation = "base"
	opVerify  operation = "verify"
	opPrune   operation = "prune"
	opResults operation = "results"
	opLock    operation = "lock"
	opRecord  operation = "record"
)

// operations lists all operations. Of several failures, the first is reported as the reason.
var operations = []struct {
	op      operation
	failure string
}{
	{opUpload, "cannot upload the log"},
	{opList, "cannot read the archive"},
	{opRead, "cannot read the cluster's log"},
	{opBase, "cannot take a base"},
	{opVerify, "cannot verify the archive"},
	{opPrune, "cannot delete expired objects"},
	{opResults, "cannot read the results of verifications"},
	{opLock, "cannot use the archive's lock"},
	{opRecord, "cannot write the status record"},
}

func (op operation) failure() string {
	for _, o := range operations {
		if o.op == op {
			return o.failure
		}
	}
	return string(op)
}

const (
	// logInterval is the time between messages about one lasting condition.
	logInterval = time.Minute
	// reasonInterval is how long a failure keeps its reason. Messages vary between attempts, and
	// each new reason is a write to the cluster.
	reasonInterval = 5 * time.Minute
)

// A fault is a run of failures of one operation.
type fault struct {
	since, stated time.Time
	reason        string
}

// faults holds the operations whose last attempt failed.
type faults map[operation]fault

func (fs faults) add(now time.Time, op operation, err error) {
	f, ok := fs[op]
	if !ok {
		f.since = now
	}
	if !ok || now.Sub(f.stated) >= reasonInterval {
		f.reason, f.stated = fmt.Sprintf("%s: %v", op.failure(), err), now
	}
	fs[op] = f
}

// A standing says how far the archive is from the cluster.
type standing struct {
	archived time.Time // all changes up to this time are in the archive
	unusable bool      // they cannot be restored until there is a new base
}

// lateness returns since when and why recent writes are not being backed up, or the zero time. It
// ignores what has lasted less than tolerance, such as a move to another member.
func (fs faults) lateness(now time.Time, s standing, interval, tolerance time.Duration) (since time.Time, reason string) {
	for _, o := range operations {
		f, failing := fs[o.op]
		matters := o.op == opUpload || o.op == opList || o.op == opRead || o.op == opBase && s.unusable
		if failing && matters && now.Sub(f.since) >= tolerance {
			return f.since, f.reason
		}
	}
	if due := s.archived.Add(interval); now.Sub(due) >= tolerance+2*markWait {
		return due, "the runner is behind: the storage or the connection to the members is too slow"
	}
	return time.Time{}, ""
}

// A throttle limits the rate of log messages by subject. It is safe for concurrent use.
type throttle struct {
	mu   sync.Mutex
	last map[string]time.Time
}

func (t *throttle) allows(now time.Time, subject string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if last, ok := t.last[subject]; ok && now.Sub(last) < logInterval {
		return false
	}
	if t.last == nil {
		t.last = map[string]time.Time{}
	}
	t.last[subject] = now
	return true
}

// A lockState is what a runner last learned about the archive's lock.
type lockState int

const (
	lockUnknown lockState = iota // the cluster does not answer
	lockRefused                  // it is free, but the cluster does not grant it, as when it is full
	lockTaken                    // another runner holds it
	lockHeld
)

// shouldWork reports whether a runner should work, given the state of the lock and how long no
// runner has been seen to hold it. The argument stagger differs between runners, so that one of
// them finds the timeline that the other has started.
func shouldWork(state lockState, working bool, vacant, stagger time.Duration) bool {
	switch state {
	case lockUnknown:
		return working || vacant >= lockTTL+stagger
	case lockRefused:
		return working || vacant >= stagger
	default:
		return state == lockHeld
	}
}
