package inspect

import (
	"fmt"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestAHolderIsTimedFromItsAcquisition(t *testing.T) {
	slot.Parallel(t)
	m, ctx := startMember(t), t.Context()
	lease := must.Get(m.Grant(ctx, 600)).ID

	// In a script, +a arrives and -a leaves. The clients r and s read, and w writes. want has the
	// step at which each holder got the lock, and then the step at which each waiter arrived.
	for name, c := range map[string]struct{ script, permits, want string }{
		"free":         {"+a -a +b", "", "[2]"},
		"waited":       {"+a +b +c -a", "", "[3 2]"},
		"gave-up":      {"+a +b +c -b -a +d -d", "", "[4]"},
		"queued-again": {"+a +b -a +a -a +a", "", "[2 5]"},
		"readers":      {"+r +s -r", "", "[1]"},
		"after-writer": {"+w +r +s -w -r +r", "", "[3 5]"},
		"writer":       {"+r +s +w -s -r", "", "[4]"},
		"semaphore":    {"+a +b +c +d -a -b", "1", "[4 5]"},
		"spare-permit": {"+a +b -a +c", "1", "[1 3]"},
		"compacted":    {"+a +b -a +c compact", "", "[at least 3 3]"},
	} {
		if c.permits != "" {
			m.put(name, "2")
		}
		steps := map[time.Time]int{}
		var rev int64
		for i, step := range strings.Fields(c.script) {
			lane := map[string]string{"r": "read/", "s": "read/", "w": "write/"}[step[1:]]
			key := fmt.Sprintf("%s/%s%x-%016x", name, lane, lease, step[1])
			switch step[0] {
			case '+':
				rev = m.put(key, c.permits, clientv3.WithLease(lease))
			case '-':
				rev = must.Get(m.Delete(ctx, key)).Header.Revision
			default:
				must.Get(m.Compact(ctx, rev))
				continue
			}
			steps[get[struct{ Time time.Time }](m, fmt.Sprint("revision?rev=", rev)).Time] = i
		}

		var got []any
		l := get[lockList](m, "locks?prefix="+name).Locks[0]
		for _, p := range append(l.Holders, l.Waiters...) {
			if p.SinceAtLeast {
				got = append(got, "at least")
			}
			got = append(got, steps[p.Since])
		}
		expect(t, name+" "+c.want, name, got)
	}
}
