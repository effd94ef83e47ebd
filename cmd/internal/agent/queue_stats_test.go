package agent

import (
	"encoding/json"
	"log/slog"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/member"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/sdk"
)

func TestQueueStatisticsHaveTheWaitingTime(t *testing.T) {
	f := newHostFixture(t)
	cfg, parts, flags := server.Default(), member.DefaultParts(), pflag.NewFlagSet("", pflag.ContinueOnError)
	cfg.Logger, cfg.Registry = slog.New(slog.DiscardHandler), prometheus.NewRegistry()
	parts.AddFlags(flags)
	f.ok(flags.Set("dns-listen", "127.0.0.1:0"))
	f.ok(parts.Mount(&cfg))
	f.startMember(cfg, "http", sdk.Config{})
	f.enableAuth()
	f.start(asHostUser + withHTTP + "node-addr: 10.0.0.1\n")
	f.awaitReady()

	// The item was put in 1970, and has just become ready.
	f.done(f.root.Put(f.ctx, "q/ready/7f-0000000000001-000000000000", []byte(`1 0 0 "" v`)))
	for name, dial := range f.serversOf("GET /v1/queues/q") {
		var s struct {
			Oldest  float64  `json:"oldest_seconds"`
			Waiting *float64 `json:"waiting_seconds"`
		}
		_, body := sendRequest(f.ctx, dial, "GET /v1/queues/q", "root:root-1")
		if json.Unmarshal([]byte(body), &s) != nil || s.Oldest < 1e9 || s.Waiting == nil || *s.Waiting > 600 {
			t.Errorf("%s: got %s", name, body)
		}
	}
}
