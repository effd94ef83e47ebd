package clients

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestScriptsTakeTurnsWhileALimitRefusesThem(t *testing.T) {
	slot.Parallel(t)
	forEachHoldScript(t, func(h holdScript) {
		const each = 15
		var hasRoom atomic.Bool
		var refused, accepted atomic.Int64
		member := httputil.NewSingleHostReverseProxy(harness.Must[*url.URL](h.T)(url.Parse(h.memberURL)))
		full := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			isWatch := q.URL.Path == "/v3/watch"
			waits := strings.HasPrefix(q.URL.Path, "/v1/topics/") || strings.HasPrefix(q.URL.Path, "/v1/locks/")
			switch {
			case !isWatch && !waits:
				member.ServeHTTP(w, q)
			case hasRoom.Load():
				if q.Method != http.MethodDelete {
					accepted.Add(1)
				}
				member.ServeHTTP(w, q)
			case isWatch:
				refused.Add(1)
				fmt.Fprintf(w, `{"result":{"created":true,"canceled":true,"cancel_reason":%q}}`+"\n", watch.ErrNoRoom)
			default:
				refused.Add(1)
				http.Error(w, "too many requests: "+watch.ErrNoRoom.Error(), http.StatusTooManyRequests)
			}
		}))
		defer full.Close()
		d := h.start(full.URL, h.program, strings.Replace(h.file, "hold", "crowd", 1), fmt.Sprint(each))
		defer d.Signal(h.T, syscall.SIGKILL)
		await := func(what string, count *atomic.Int64, n int64) {
			cluster.Eventually(h.T, time.Minute, 10*time.Millisecond, what, func() bool { return count.Load() >= n })
		}

		await("all are refused", &refused, 3*each)
		began := time.Now()
		await("some try again", &refused, 3*each+12)
		if took := time.Since(began); took < 2*time.Second {
			h.Errorf("12 more requests took %v, want about 4 a second", took)
		}
		d.Await(h.T, time.Minute, "watcher limit")

		hasRoom.Store(true)
		await("all recover", &accepted, 3*each)
	})
}
