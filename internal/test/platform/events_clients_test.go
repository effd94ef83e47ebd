//go:build linux

package platform

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"
)

func clientEvents() []event {
	return []event{
		{name: "many-clients", run: manyClients, long: true},
		{name: "stalled-client", run: stalledClient, long: true},
		{name: "impatient-client", run: impatientClient},
	}
}

// openIdleStreams opens streams that are never read, and returns a function that closes them.
func (w *world) openIdleStreams(count int, client *http.Client, url string) (closeAll func()) {
	ctx, cancel := context.WithCancel(w.ctx)
	for range count {
		w.retry("open a stream", func() error {
			resp, err := openStream(ctx, client, url, "")
			if err == nil {
				context.AfterFunc(ctx, func() { _ = resp.Body.Close() })
			}
			return err
		})
	}
	return cancel
}

func manyClients(w *world) {
	h := pick(w, w.hosts)
	w.logf("500 clients follow web on %s", h.name)
	defer w.openIdleStreams(500, w.plain, asReader(h.http)+"/v1/services/web")()
	w.change()
	w.check()
	w.meanwhile()
}

// stalledClient sends megabytes of events to clients that have stopped reading.
func stalledClient(w *world) {
	const path = "/v1/services/noisy"
	h, m := pick(w, w.hosts), pick(w, w.local.members)
	w.logf("clients of %s and %s stop reading", h.name, m.name)
	defer w.openIdleStreams(1, w.plain, asReader(h.http)+path)()
	defer w.openIdleStreams(1, w.reader, m.url+path)()
	var meta []string
	for n := range 16 {
		meta = append(meta, fmt.Sprintf(`"k%d": %q`, n, strings.Repeat("x", 400)))
	}
	for n := range 1000 {
		w.local.call(http.MethodPut, path+"/instances/noisy-1", fmt.Sprintf(
			`{"endpoints": [{"addr": %q, "port": %d}], "meta": {%s}, "ttl": 10}`, w.ip(), n+1, strings.Join(meta, ",")))
		if n%200 == 199 {
			w.local.compact()
		}
	}
	w.local.call(http.MethodDelete, path+"/instances/noisy-1", "")
	w.change()
	w.check()
}

// impatientClient cancels lock requests while they are being committed. The lock must become free
// afterwards.
func impatientClient(w *world) {
	url := asReader(pick(w, w.hosts).http) + w.newLock() + "?wait=0&ttl=2"
	w.logf("a client abandons its requests")
	for n := range 20 {
		ctx, cancel := context.WithTimeout(w.ctx, time.Duration(n+1)*500*time.Microsecond)
		_, _ = call(ctx, w.plain, http.MethodPost, url, "") // any outcome is allowed
		cancel()
	}
	w.expect("the abandoned lock is free", func() error {
		_, err := call(w.ctx, w.plain, http.MethodPost, url, "")
		return err
	})
}
