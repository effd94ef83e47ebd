package members

import (
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestUploadsThatFillTheBudgetDoNotWaitForEachOther(t *testing.T) {
	slot.Parallel(t)
	m := harness.NewMember(t, "uploads", "--unsafe-no-fsync")
	m.Start(t)
	t.Cleanup(http.DefaultClient.CloseIdleConnections)
	user, value := harness.HTTPUser{URL: m.URL(m.Client)}, strings.Repeat("A", 1_000_000)
	for route, body := range map[string]string{
		"POST /v3/kv/put":         `{"key":"aw==","value":"` + value + `"}`,
		"POST /v1/queues/q/items": value,
	} {
		var uploads sync.WaitGroup
		for range 24 {
			uploads.Go(func() {
				if _, err := user.Call(t, route, body); err != nil {
					t.Error(err)
				}
			})
		}
		uploads.Wait()
	}
}
