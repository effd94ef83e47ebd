package waitqueue

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/musterhq/muster/internal/keyspace"
)

func TestBacklogIsBoundedPerUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var flood, other atomic.Int64
		resume := make(chan struct{})
		b := backlog{handle: func(m keyspace.Mark) {
			if m.Key == "other/a" {
				other.Add(1)
				return
			}
			flood.Add(1)
			<-resume
		}}
		mark := keyspace.Mark{Key: strings.Repeat("x", keyspace.MaxMarked), Name: keyspace.MarkSignature("h", "flood")}
		fit := int64(maxBacklogBytes / markSize(mark))
		for mark.Revision = range 2 * fit {
			// Marks of the same key are processed as one group.
			for _, name := range []string{"a", "b"} {
				b.add(keyspace.Mark{Key: mark.Key, Revision: mark.Revision, Name: fmt.Sprint(name, mark.Name)})
			}
			synctest.Wait()
		}
		b.add(keyspace.Mark{Key: "other/a", Name: keyspace.MarkSignature("h", "other")})
		synctest.Wait()
		if flood.Load() != maxSweeps || other.Load() != 1 {
			t.Errorf("started %d and %d marks; want %d and 1", flood.Load(), other.Load(), maxSweeps)
		}
		close(resume)
		b.workers.Wait()
		if flood.Load() != maxSweeps+fit || len(b.users) != 0 {
			t.Errorf("handled %d marks and kept %d users; want %d and 0", flood.Load(), len(b.users), maxSweeps+fit)
		}
	})
}
