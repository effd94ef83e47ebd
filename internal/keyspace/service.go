package keyspace

import "strings"

// LookupPrefixes returns what a user must read to look up services.
func LookupPrefixes() []string { return []string{Registry, Replicas} }

// ServicePrefixes returns what a user must write to register the services of a pattern, which has
// the form of enroll.Rights.Services.
func ServicePrefixes(pattern string) []string {
	path, _, _ := strings.Cut(pattern+"/", "*")
	return []string{Instances + path, Health + path, Held + path}
}
