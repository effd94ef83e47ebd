package registrar

import "github.com/musterhq/muster/internal/registry"

// Refs returns the names under which the services of a normalized configuration are stored.
func (c *Config) Refs() []registry.Ref {
	refs := make([]registry.Ref, len(c.Services))
	for i := range c.Services {
		refs[i] = c.Services[i].ref(c.Node.Name)
	}
	return refs
}
