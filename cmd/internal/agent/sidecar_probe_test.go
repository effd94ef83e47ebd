package agent

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/sdk"
)

func TestSidecarIsReadyFromItsRegistrationOn(t *testing.T) {
	t.Setenv("POD_NAME", "web-0")
	t.Setenv("POD_NAMESPACE", "shop")
	t.Setenv("POD_IP", "127.0.0.7")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	f := &fixture{T: t, ctx: ctx, dir: t.TempDir()} // t.Setenv rules out t.Parallel
	f.startMember(server.Default(), "http", sdk.Config{})
	defer func() { f.stop(); f.stopMember() }()
	start := func(annotation string) {
		f.write("pod", "muster.web.port=\"80\"\n"+annotation)
		f.start(withHTTP + "metrics-listen: 127.0.0.1:0\nkubernetes-annotations: $DIR/pod\n")
	}
	want := func(code int) {
		t.Helper()
		url := "http://" + f.address("metrics-listen") + "/registered"
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		f.ok(err)
		resp, err := http.DefaultClient.Do(req)
		f.ok(err)
		defer resp.Body.Close()
		if resp.StatusCode != code {
			t.Errorf("got %s, want %d", resp.Status, code)
		}
	}

	start(`muster.db.check.htp="/"`)
	f.awaitReady()
	want(http.StatusServiceUnavailable)

	start(`muster.db.check.ttl="1h"`)
	f.awaitProblem("services", "db is not registered yet")
	want(http.StatusServiceUnavailable)

	start("")
	f.awaitReady()
	f.awaitStored("!/db/")
	want(http.StatusOK)

	f.stopMember()
	want(http.StatusOK)
	start("")
	want(http.StatusOK)

	t.Setenv("POD_IP", "127.0.0.8") // another pod, with the same volume
	start("")
	want(http.StatusServiceUnavailable)
}
