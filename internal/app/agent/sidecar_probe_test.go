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
		f.start(withHTTP + "kubernetes-annotations: $DIR/pod\n")
	}

	start(`muster.db.check.htp="/"`)
	f.awaitReady()
	f.wantCode("/registered", "", http.StatusServiceUnavailable)

	start(`muster.db.check.ttl="1h"`)
	f.awaitProblem("services", "db is not registered yet")
	f.wantCode("/registered", "", http.StatusServiceUnavailable)

	start("")
	f.awaitCode("/registered", "", http.StatusOK)

	f.stopMember()
	f.wantCode("/registered", "", http.StatusOK)
	start("")
	f.wantCode("/registered", "", http.StatusOK)

	t.Setenv("POD_IP", "127.0.0.8") // another pod, with the same volume
	start("")
	f.wantCode("/registered", "", http.StatusServiceUnavailable)
}
