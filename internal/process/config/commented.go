package config

import (
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/typo"
)

// Commented returns the sorted names of the variables that have one of the prefixes, and whose value
// seems to end in a comment.
func (e Env) Commented(prefixes ...string) (names []string) {
	for _, name := range slices.Sorted(maps.Keys(e)) {
		hasPrefix := func(prefix string) bool { return strings.HasPrefix(name, prefix) }
		if slices.ContainsFunc(prefixes, hasPrefix) && typo.HasComment(e[name]) {
			names = append(names, name)
		}
	}
	return names
}
