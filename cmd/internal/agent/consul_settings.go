package agent

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// settingsPart names the status entry for Consul's settings, whose summary has a line for each.
const settingsPart = "consul-settings"

// A lostSetting is a setting in --services-dir for which the agent has no equivalent.
type lostSetting struct{ file, name, remedy string }

func (p *dirPart) lostSettings() (lost []lostSetting) {
	for _, s := range p.dir.ConsulSettings() {
		if remedy, done := p.agent.equivalentOf(s); !done {
			lost = append(lost, lostSetting{s.File, s.Name, remedy})
		}
	}
	return lost
}

// warnOfSettings logs each lost setting once, until ctx ends.
func (p *dirPart) warnOfSettings(ctx context.Context) error {
	var logged []lostSetting
	for {
		lost := p.lostSettings()
		for _, s := range lost {
			if !slices.Contains(logged, s) {
				p.agent.log.Warn("a setting of Consul's agent has no effect",
					"file", s.file, "setting", s.name, "remedy", s.remedy)
			}
		}
		logged = lost
		if !retry.Sleep(ctx, 2*time.Second) {
			return nil
		}
	}
}

func (p *dirPart) settingsStatus() partStatus {
	var lines []string
	for _, s := range p.lostSettings() {
		lines = append(lines, s.name+" has no effect: "+s.remedy)
	}
	if lines == nil {
		return partStatus{}
	}
	return partStatus{Name: settingsPart, Summary: strings.Join(lines, "\n")}
}

// equivalentOf says how to get the effect of one of Consul's settings, and whether that has been done.
func (a *agent) equivalentOf(s consuldef.Setting) (remedy string, done bool) {
	flags, node := a.cfg.schema.flags, a.registrar.Config().Node
	has := func(flag string) bool { return sameName(flags.Lookup(flag).Value.String(), s.Value) }

	switch s.Name {
	case "dns_config.only_passing":
		return "set --dns-only-passing, or instances in the warning state get traffic", has("dns-only-passing")
	case "domain":
		return "set --dns-zone " + s.Value, has("dns-zone") || has("dns-alt-zone")
	case "alt_domain":
		return "set --dns-alt-zone " + s.Value, has("dns-zone") || has("dns-alt-zone")
	case "recursors":
		return "set --dns-forward", flags.Changed("dns-forward")
	case "dns_config.service_ttl", "dns_config.node_ttl":
		return "set --dns-ttl, and use 'muster ctl service set' for single services", flags.Changed("dns-ttl")
	case "dns_config.soa":
		return "set --dns-negative-ttl", flags.Changed("dns-negative-ttl")
	case "dns_config.max_stale", "dns_config.allow_stale", "discovery_max_stale":
		return "lookups come from the agent's cache: limit its age with --max-stale", flags.Changed("max-stale")
	case "dns_config.a_record_limit", "dns_config.udp_answer_limit":
		return "use 'muster ctl service set NAME --max-answers N'", false
	case "datacenter":
		return "run " + termescape.Command("muster ctl dc name %s", termescape.ShellArgs(s.Value)), a.mayBeIn(s.Value)
	case "node_name":
		return "set --node-name " + s.Value, sameName(a.cfg.givenNode, s.Value)
	case "node_meta":
		return "set --node-meta", len(node.Locality.Labels) > 0 || flags.Changed("node-meta")
	case "bind_addr":
		return "set --node-addr", flags.Changed("node-addr") || node.Addr == s.Value
	case "advertise_addr":
		_, err := netip.ParseAddr(s.Value) // it may be a template
		return "set --node-addr", node.Addr == s.Value || (err != nil && flags.Changed("node-addr"))
	case "client_addr", "addresses", "ports.dns", "ports.http", "ports.https":
		return "before Consul stops, move its clients to --consul-listen and --dns-listen; " +
			"for other addresses than loopback, see docs/guides/consul-port.md", false
	case "acl.enabled":
		return "enroll the agent in a secure cluster", a.identity != nil || a.cfg.access.User != ""
	case "connect", "config_entries", "ports.grpc":
		return "there is no service mesh: connect to the addresses of services directly", false
	case consuldef.TagOverride:
		return tagOverrideRemedy(s.Value), false
	case "watches":
		return "use a template with a command, or run 'consul watch' against --consul-listen", false
	case "retry_join_wan", "start_join_wan":
		return "link the data centres with 'muster link'", false
	}
	return "check that no program depends on it", false
}

func tagOverrideRemedy(id string) string {
	return fmt.Sprintf("the catalog cannot change the tags of service %q: change them in its file, "+
		"or remove it from the file (delete a file that becomes empty) "+
		"and register it at /v1/agent/service/register with each change", id)
}

// mayBeIn reports whether the agent's data centre has the given name, or is not known yet.
func (a *agent) mayBeIn(dc string) bool {
	c := a.cache.catalog.Load()
	return c == nil || c.Snapshot() == nil || sameName(cmp.Or(c.Snapshot().DC(), dnsname.ConsulDC), dc)
}

func sameName(a, b string) bool {
	return strings.EqualFold(strings.TrimSuffix(a, "."), strings.TrimSuffix(b, "."))
}
