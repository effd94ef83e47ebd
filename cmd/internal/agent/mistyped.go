package agent

import (
	"github.com/musterhq/muster/internal/process/config"
)

// checkVariables returns an error for each variable that is a misspelling of an unset setting.
func (c *settings) checkVariables(env config.Env) error {
	v := config.Variables{Flags: c.schema.flags, Prefixes: []string{config.Prefix}}
	for flag, isSet := range map[string]bool{
		"endpoints": len(c.store.Endpoints) > 0, "cacert": c.store.TLS.CA != "", "cert": c.store.TLS.Cert != "",
		"key": c.store.TLS.Key != "", "user": c.store.User != "", "password-file": c.store.PasswordFile != "",
	} {
		if isSet {
			v.Settled = append(v.Settled, flag)
		}
	}
	return v.Check(env)
}

// isList reports whether a path in the configuration file sets a flag that takes several items.
func (s *schema) isList(path string) bool {
	f := s.flags.Lookup(flagOf(path))
	return f != nil && config.IsList(f)
}
