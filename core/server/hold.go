package server

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/core/machine"
)

// holdsBelow reports whether --max-feature-level keeps the cluster from rising to the given level.
func (c *Config) holdsBelow(level machine.Level) bool {
	return c.MaxFeatureLevel != 0 && machine.Level(c.MaxFeatureLevel) < level
}

// validateHold rejects a hold under which a new cluster could never finish its set-up. An existing
// member starts under any hold, even if it still has the flags of its first start.
func (c *Config) validateHold() error {
	var flag string
	var needs machine.Level
	switch {
	case c.managed.founding:
		flag, needs = "--init", machine.EnrollmentSince
	case c.InitialRootPasswordFile != "" && c.FoundsNow():
		flag, needs = "--initial-root-password-file", machine.AuthChange.Since()
	}
	if c.holdsBelow(needs) {
		return fmt.Errorf("--max-feature-level: %s needs feature level %d, but the limit is %d: raise the limit or remove it", flag, needs, c.MaxFeatureLevel)
	}
	return nil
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
