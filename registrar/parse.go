package registrar

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/internal/registry"
)

// maxConfig limits the size of the file. It is enough for a thousand services with checks.
const maxConfig = 4 << 20

// reservedFields returns the fields of the section at path that are reserved for future features.
// The decoder rejects all other unknown fields.
func reservedFields(path string) []string {
	switch path {
	case "":
		return []string{"dns", "proxy", "sources", "templates", "include", "limits"}
	case "services":
		return []string{"initial", "hooks"}
	case "services.checks":
		return []string{"h2ping", "docker", "systemd", "user"}
	case "node":
		return []string{"dc", "meta"}
	case "drain":
		return []string{"leave"}
	}
	return nil
}

// Parse parses a YAML configuration, applies the override functions (for example, from flags), and
// normalizes and validates the result. String fields keep their literal text. The error for an
// unknown field gives its line. A field that is reserved for a future feature gets a different
// error, which says that it is not supported yet.
func Parse(data []byte, override ...func(*Config)) (Config, error) {
	var c Config
	if len(data) > maxConfig {
		return c, invalid("the file is too large (%d bytes): split the services among several registrars", len(data))
	}
	file, err := yamlfile.Parse(data)
	if err == nil {
		err = errors.Join(findUnsupported(file, "")...)
	}
	if err == nil {
		err = file.Decode(&c)
	}
	if err == nil {
		err = file.CheckTyping(nil)
	}
	if err != nil {
		return c, invalid("%w", yamlfile.Explain(data, err))
	}
	for _, fn := range override {
		fn(&c)
	}
	if err := c.Normalize(); err != nil {
		return c, yamlfile.Explain(data, err)
	}
	return c, yamlfile.Explain(data, c.Validate())
}

// UnmarshalYAML decodes a service and records explicit zeros in s.Zero.
func (s *ServiceConfig) UnmarshalYAML(read func(any) error) error {
	type plain ServiceConfig
	if err := read((*plain)(s)); err != nil {
		return err
	}
	// To tell explicit zeros from omitted fields, decode again into fields that are preset to 1. An
	// omitted field stays 1, so any 0 was explicit.
	again := plain{Weight: 1, WarnWeight: 1, Priority: 1}
	err := read(&again)
	s.Zero = registry.Zeros{Weight: again.Weight == 0, WarnWeight: again.WarnWeight == 0, Priority: again.Priority == 0}
	return err
}

// UnmarshalYAML decodes a check, and records whether hide_body and redirects are explicitly false.
func (c *CheckConfig) UnmarshalYAML(read func(any) error) error {
	type plain CheckConfig
	if err := read((*plain)(c)); err != nil {
		return err
	}

	again := plain{HideBody: true, Redirects: true} // an omitted field stays true
	err := read(&again)
	c.StoreBody, c.NoRedirects = !again.HideBody, !again.Redirects
	return err
}

// findUnsupported returns an error for each reserved field in v, recursively.
func findUnsupported(v yamlfile.Value, path string) (found []error) {
	for _, item := range v.Items {
		found = append(found, findUnsupported(item, path)...)
	}
	for _, f := range v.Fields {
		sub := strings.TrimPrefix(path+"."+f.Name, ".")
		if !slices.Contains(reservedFields(path), f.Name) {
			found = append(found, findUnsupported(f.Value, sub)...)
			continue
		}
		e := &yamlfile.Error{Line: f.Line, Field: sub, Problem: fmt.Sprintf("%s is not supported yet", f.Name), Remedy: "remove it"}
		if path == "services.checks" {
			e.Remedy += "; the supported check types are http, tcp, udp, grpc, exec, ttl, container or alias"
		}
		if path == "" && f.Name != "limits" {
			e.Remedy += ", or see muster agent --help"
		}
		found = append(found, e)
	}
	return found
}
