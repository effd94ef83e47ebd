package lease

import (
	"path"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
)

// A timer is a lease that measures a delay, and is never renewed. Its remaining
// time is recorded often, and a new leader does not extend it, so that the delay does not start
// again with each leader. Checkpoints can only make it late, whatever the members' clocks say.

// The time between two checkpoints of a timer is the most that a leader change can add to it. These
// constants bound the log entries for one timer, and for all together.
const (
	minTimerInterval    = 2 * time.Second
	maxTimerCheckpoints = 500
	timerIntervalEach   = 10 * time.Millisecond
)

// IsTimerKey reports whether attaching key to a lease makes that lease a timer. The key is the
// marker that package recipes/queue writes for a delay, or that of "ctl lock --min-hold".
func IsTimerKey(key string, id int64) bool {
	key, waiter := strings.CutSuffix(key, keyspace.TimerNonce)
	dir, name := path.Split(key)
	return (waiter || strings.HasSuffix(dir, "/marks/time/")) && name == strconv.FormatInt(id, 16)
}

func (v *TableView) isTimer(id int64) (timer bool) {
	v.keys.Ascend(attachment{id: id}, func(a attachment) bool {
		timer = a.id == id && IsTimerKey(a.key, id)
		return false
	})
	return timer
}

// MarkTimer records that a lease has become a timer; see [IsTimerKey].
func (l *Lessor) MarkTimer(id int64, now time.Duration) {
	if c, ok := l.leases[id]; ok && !c.timer {
		c.timer = true
		l.timers++
		l.scheduleCheckpoint(id, c, now)
	}
}

func (l *Lessor) timerInterval(c leaseState) time.Duration {
	return max(minTimerInterval, seconds(c.ttl)/maxTimerCheckpoints, time.Duration(l.timers)*timerIntervalEach)
}
