package member

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/core/server"
)

func TestDNSIsNeverOpenToTheWorld(t *testing.T) {
	for flag, set := range map[string]func(*dnsPart){
		"--dns-networks": func(c *dnsPart) { c.networks = []string{"0.0.0.0/0"} },
		"--dns-forward":  func(c *dnsPart) { c.forward = []string{"dns.example"} },
	} {
		cfg, parts := server.Default(), DefaultParts()
		cfg.Logger, cfg.Registry = slog.New(slog.DiscardHandler), prometheus.NewRegistry()
		set(&parts.dns)
		if err := parts.Mount(&cfg); err == nil || !strings.HasPrefix(err.Error(), flag) {
			t.Errorf("%s: %v", flag, err)
		}
	}
}
