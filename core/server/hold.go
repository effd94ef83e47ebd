package server

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/core/machine"
)

// validateHold rejects a hold at a level that this release does not serve.
func (c *Config) validateHold() error {
	if c.MaxFeatureLevel == 0 || machine.Level(c.MaxFeatureLevel) >= machine.Floor {
		return nil
	}
	return fmt.Errorf("--max-feature-level: %d is too low, because this release serves only from feature level %d: "+
		"remove the flag or MUSTER_MAX_FEATURE_LEVEL from every member; if the cluster is below level %[2]d, "+
		"restart each member with release 0.9.0 before you upgrade, or stop all members and upgrade them together",
		c.MaxFeatureLevel, machine.Floor)
}

// announceHold logs the hold and exports it as a metric, if there is one.
func (s *Server) announceHold(registry *prometheus.Registry) error {
	if s.cfg.MaxFeatureLevel == 0 {
		return nil
	}
	s.log.Info("the cluster's feature level will not rise above --max-feature-level; remove that setting from all members to finish an upgrade",
		"max-feature-level", s.cfg.MaxFeatureLevel, "supported", machine.Latest)
	held := prometheus.NewGauge(prometheus.GaugeOpts{Name: "muster_server_max_feature_level", Help: "The member's --max-feature-level. Absent if that flag is not set."})
	held.Set(float64(s.cfg.MaxFeatureLevel))
	return registry.Register(held)
}

// MaxFeatureLevel returns the member's --max-feature-level, or 0 if it is not set.
func (in *Insight) MaxFeatureLevel() int { return int(in.server.cfg.MaxFeatureLevel) }
