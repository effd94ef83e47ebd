package consulview

import (
	"slices"
	"strings"
	"unicode"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

// SingleLine returns a version of i whose names, addresses and tags have no line breaks or other
// control characters. This matters because templates write these fields into configuration files,
// and a record that was stored with a plain put has not been validated. The values of Meta are free
// text and are not changed.
//
// It returns i itself if there is nothing to change.
func SingleLine(i *catalog.InstanceView) *catalog.InstanceView {
	if isSingleLine(&i.Instance) {
		return i
	}
	clean := *i
	in := &clean.Instance
	if hasControl(in.OriginalName) {
		in.OriginalName = ""
	}
	if hasControl(in.OriginalID) {
		in.OriginalID = ""
	}
	for _, field := range []*string{&in.Node, &in.Version, &in.Addr, &in.Locality.Region, &in.Locality.Zone, &in.Locality.Host} {
		*field = oneLine(*field)
	}
	in.Tags, in.Endpoints = slices.Clone(in.Tags), slices.Clone(in.Endpoints)
	for k, tag := range in.Tags {
		in.Tags[k] = oneLine(tag)
	}
	for k, e := range in.Endpoints {
		in.Endpoints[k].Name, in.Endpoints[k].Addr = oneLine(e.Name), oneLine(e.Addr)
	}
	in.Meta = oneLineMap(in.Meta, func(value string) string { return value })
	in.TaggedAddrs, in.Locality.Labels = oneLineMap(in.TaggedAddrs, oneLine), oneLineMap(in.Locality.Labels, oneLine)
	return &clean
}

func isSingleLine(in *registry.Instance) bool {
	fields := []string{in.OriginalName, in.OriginalID, in.Node, in.Version, in.Addr, in.Locality.Region, in.Locality.Zone, in.Locality.Host}
	if slices.ContainsFunc(fields, hasControl) || slices.ContainsFunc(in.Tags, hasControl) ||
		slices.ContainsFunc(in.Endpoints, func(e registry.Endpoint) bool {
			return hasControl(e.Name) || hasControl(e.Addr)
		}) {
		return false
	}
	for key := range in.Meta {
		if hasControl(key) {
			return false
		}
	}
	for _, m := range []map[string]string{in.TaggedAddrs, in.Locality.Labels} {
		for key, value := range m {
			if hasControl(key) || hasControl(value) {
				return false
			}
		}
	}
	return true
}

// isControl reports whether r is a control character. It also counts Unicode's line and paragraph
// separators, which end a line in YAML 1.1.
func isControl(r rune) bool { return unicode.IsControl(r) || r == '\u2028' || r == '\u2029' }

func hasControl(s string) bool { return strings.ContainsFunc(s, isControl) }

// oneLine replaces each control character with an underscore.
func oneLine(s string) string {
	return strings.Map(func(r rune) rune {
		if isControl(r) {
			return '_'
		}
		return r
	}, s)
}

// oneLineMap returns a copy of m with converted values. It drops keys with control characters.
func oneLineMap(m map[string]string, convert func(string) string) map[string]string {
	out := make(map[string]string, len(m))
	for key, value := range m {
		if !hasControl(key) {
			out[key] = convert(value)
		}
	}
	return out
}
