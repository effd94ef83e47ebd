package catalog

import (
	"slices"
	"strings"
)

// A claim records that a service's policy lists an alias.
type claim struct {
	service string // ns/name
	rev     int64  // of the policy
}

func (c claim) name() ServiceName {
	ns, name, _ := strings.Cut(c.service, "/")
	return ServiceName{ns, name}
}

// Alias returns the service with the given DNS alias (see registry.Service.Aliases), or nil. If
// several services claim the alias, it returns the first in order of namespace and name. The DNS
// server uses [Snapshot.AliasHolder] instead.
func (s *Snapshot) Alias(name string) *ServiceView {
	claims, _ := s.aliases.get(name)
	if len(claims) == 0 {
		return nil
	}
	n := claims[0].name()
	return s.Service(n.NS, n.Name)
}

// AliasHolder returns the service that an alias resolves to in DNS, and the revision of that
// service's policy. It returns nil if no service claims the alias. If several services claim it,
// the service with the oldest policy revision wins. A new claim therefore cannot take a name that
// is in use.
func (s *Snapshot) AliasHolder(name string) (holder *ServiceView, rev int64) {
	if n, rev, ok := s.AliasTarget(name); ok {
		return s.Service(n.NS, n.Name), rev
	}
	return nil, 0
}

// AliasTarget is like [Snapshot.AliasHolder], but returns only the name of the service. It works on
// a partial snapshot that does not know that service, where AliasHolder and Alias return nil.
func (s *Snapshot) AliasTarget(name string) (holder ServiceName, rev int64, ok bool) {
	claims, _ := s.aliases.get(name)
	for _, c := range claims {
		if !ok || c.rev < rev {
			holder, rev, ok = c.name(), c.rev, true
		}
	}
	return holder, rev, ok
}

// HasAliasBelow reports whether any alias is a subdomain of name, in which case name exists in DNS.
func (s *Snapshot) HasAliasBelow(name string) bool {
	_, ok := s.branches.get(name)
	return ok
}

// setAliases replaces the claims of the service's policy with those of a policy at revision rev.
func (b *builder) setAliases(v *ServiceView, aliases []string, rev int64) {
	key := v.NS + "/" + v.Name
	for _, alias := range v.Policy.Aliases {
		b.removeClaim(alias, key)
	}
	for _, alias := range aliases {
		b.addClaim(alias, claim{key, rev})
	}
}

func compareClaim(c claim, service string) int { return strings.Compare(c.service, service) }

// addClaim does nothing if the service already claims the alias.
func (b *builder) addClaim(alias string, c claim) {
	claims, _ := b.snap.aliases.get(alias)
	if i, found := slices.BinarySearchFunc(claims, c.service, compareClaim); !found {
		b.snap.aliases.set(b.e, alias, slices.Insert(slices.Clone(claims), i, c))
		b.countAncestors(alias, 1)
	}
}

func (b *builder) removeClaim(alias, service string) {
	claims, _ := b.snap.aliases.get(alias)
	i, found := slices.BinarySearchFunc(claims, service, compareClaim)
	switch {
	case !found:
		return
	case len(claims) == 1:
		b.snap.aliases.remove(b.e, alias)
	default:
		b.snap.aliases.set(b.e, alias, slices.Delete(slices.Clone(claims), i, i+1))
	}
	b.countAncestors(alias, -1)
}

// countAncestors adds to the number of claims that is recorded for each parent domain of alias.
func (b *builder) countAncestors(alias string, by int) {
	for _, above, ok := strings.Cut(alias, "."); ok; _, above, ok = strings.Cut(above, ".") {
		addCount(b.e, &b.snap.branches, above, by)
	}
}
