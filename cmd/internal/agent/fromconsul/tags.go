package fromconsul

import (
	"context"
	"maps"
	"net/url"
	"slices"
)

func (d definition) allowsTagOverride() bool { return string(d["EnableTagOverride"]) == "true" }

// overrideTags gives each service with enable_tag_override the tags that it has in Consul's
// catalog, which Consul's agent learns only minutes later. Heartbeats must be copied even without
// Consul's servers, so if those do not answer, their last answer counts, or else the agent's tags.
func (c *copier) overrideTags(ctx context.Context, h host) {
	if !slices.ContainsFunc(slices.Collect(maps.Values(h.services)), definition.allowsTagOverride) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, copyInterval)
	defer cancel()
	var node struct{ Services map[string]definition }
	if c.consul.get(ctx, "catalog/node/"+url.PathEscape(h.name), &node) == nil {
		c.catalog = node.Services
	}

	for id, service := range h.services {
		if stored, ok := c.catalog[id]; ok && service.allowsTagOverride() {
			service["Tags"] = stored["Tags"]
		}
	}
}
