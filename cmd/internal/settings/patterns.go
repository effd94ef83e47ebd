package settings

import (
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

// AllServices is the pattern in Rights.Services that allows every service.
const AllServices = "*/*"

// ParseServices converts the values of --services to the form of Rights.Services.
func ParseServices(values []string) ([]string, error) {
	var patterns []string
	for _, value := range values {
		value = strings.TrimSpace(value)
		ns, name := splitServicePattern(value)
		switch {
		case ns == "*" && name == "*":
			patterns = append(patterns, AllServices)
		case name == "" || !isNamespace(ns) || (name != "*" && strings.Contains(name, "*")):
			return nil, fmt.Errorf(
				"invalid service %q in --services: specify NAME, NAME.NAMESPACE or *.NAMESPACE", value)
		case name == "*":
			patterns = append(patterns, ns+"/*")
		default:
			patterns = append(patterns, ns+"/"+registry.Label(name))
		}
	}
	return simplifyServices(patterns), nil
}

func simplifyServices(patterns []string) []string {
	if slices.Contains(patterns, AllServices) {
		return []string{AllServices}
	}
	return union(patterns)
}

// splitServicePattern splits one value of --services. A value that does not end in a namespace is
// a free-text name, as in Consul's service definitions.
func splitServicePattern(value string) (ns, name string) {
	value = strings.ToLower(value)
	if value == "*" || value == "*.*" {
		return "*", "*"
	}
	if ns, name, ok := strings.Cut(value, "/"); ok {
		return ns, name
	}
	if name, ns, ok := strings.Cut(value, "."); ok && (ns == "" || isNamespace(ns)) {
		return ns, name
	}
	return registry.DefaultNamespace, value
}

func isNamespace(s string) bool {
	_, _, err := registry.ParseService("web." + s)
	return err == nil
}

// ServiceNames is the inverse of ParseServices. The result is never nil.
func ServiceNames(patterns []string) []string {
	names := []string{}
	for _, pattern := range patterns {
		switch ns, name, _ := strings.Cut(pattern, "/"); {
		case pattern == AllServices:
			names = append(names, "*")
		case name == "*":
			names = append(names, "*."+ns)
		default:
			names = append(names, hostrecord.ServiceName(ns, name))
		}
	}
	return names
}
