package server

import (
	"errors"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/console"
)

// parts holds the settings of what a member serves beside the core. Their flags are on the core's flag set, so each is also a
// variable and a field of the configuration file.
type parts struct {
	suspectTime time.Duration
	dns         dnsPart
	console     consolePart
}

func defaultParts() parts {
	return parts{
		suspectTime: 10 * time.Minute,
		dns:         dnsPart{listen: "127.0.0.1:8600", zone: "muster.internal."},
		console:     consolePart{mode: console.Auto},
	}
}

func (p *parts) addFlags(fs *pflag.FlagSet) {
	p.console.addFlags(fs)
	p.dns.addFlags(fs)
	fs.DurationVar(&p.suspectTime, "suspect-time", p.suspectTime, "how long registrations are kept, as suspect, when an unusual share of them would expire at once (0: not at all)")
}

func (p *parts) validate() error {
	return p.dns.validate()
}

// mount adds the parts to the member's configuration.
func (p *parts) mount(cfg *server.Config) error {
	if p.suspectTime > 0 {
		cfg.Suspects = suspects(p.suspectTime)
	}
	mountRecipes(cfg)
	index := mountRegistry(cfg, p.dns.zone)
	mountInspect(cfg, index)
	return errors.Join(p.console.mount(cfg), p.dns.mount(cfg, index))
}
