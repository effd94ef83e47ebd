package httpapi_test

import (
	"context"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/sdk/mustertest"
)

func TestDeadLetterRoutesFailWithoutAQuorum(t *testing.T) {
	t.Parallel()
	cluster := mustertest.Start(t, 2)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	r := rig{T: t, ctx: ctx, url: cluster.Endpoints()[0]}
	id := r.kill("value")
	cluster.Pause(1)
	var asked sync.WaitGroup
	for _, request := range []string{"GET queues/q/dead", `POST queues/q/dead/retry {"all": true}`, `POST queues/q/dead/retry {"ids": ["` + id + `"]}`} {
		asked.Go(func() { r.want(http.StatusServiceUnavailable, request) })
	}
	asked.Wait()
}
