package registrar

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/yamlfile"
)

// maxConfig bounds the file: a thousand services with checks have room in it.
const maxConfig = 4 << 20

// planned returns the fields of the fuller reference that this release refuses by name in the
// section at path. Fields that nobody has heard of are refused by the reader.
func planned(path string) []string {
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

// Parse reads a configuration, lets override change it (flags over file), and normalizes and validates it. Text is taken as it was
// typed. Unknown fields are refused with their line; known ones that aren't supported yet are refused as such.
func Parse(data []byte, override ...func(*Config)) (Config, error) {
	var c Config
	if len(data) > maxConfig {
		return c, invalid("the file has %d bytes: split the services among several registrars", len(data))
	}
	file, err := yamlfile.Parse(data)
	if err == nil {
		err = errors.Join(unsupported(file, "")...)
	}
	if err == nil {
		err = file.Decode(&c)
	}
	if err != nil {
		return c, invalid("%w", err)
	}
	for _, fn := range override {
		fn(&c)
	}
	if err := c.Normalize(); err != nil {
		return c, err
	}
	return c, c.Validate()
}

// UnmarshalYAML reads a service and sets Zero.
func (s *ServiceConfig) UnmarshalYAML(read func(any) error) error {
	type plain ServiceConfig
	if err := read((*plain)(s)); err != nil {
		return err
	}
	again := plain{Weight: 1, WarnWeight: 1, Priority: 1} // what is left out stays 1
	err := read(&again)
	s.Zero = discovery.Zeros{Weight: again.Weight == 0, WarnWeight: again.WarnWeight == 0, Priority: again.Priority == 0}
	return err
}

// unsupported finds, in a section or in those of a list, what planned names.
func unsupported(v yamlfile.Value, path string) (found []error) {
	for _, item := range v.Items {
		found = append(found, unsupported(item, path)...)
	}
	for _, f := range v.Fields {
		sub := strings.TrimPrefix(path+"."+f.Name, ".")
		if !slices.Contains(planned(path), f.Name) {
			found = append(found, unsupported(f.Value, sub)...)
			continue
		}
		e := &yamlfile.Error{Line: f.Line, Field: sub, Problem: fmt.Sprintf("%s is not supported yet", f.Name), Remedy: "remove it"}
		if path == "services.checks" {
			e.Remedy += "; checks are http, tcp, udp, grpc, exec, ttl, container or alias"
		}
		if path == "" && f.Name != "limits" {
			e.Remedy += ", or see muster agent --help"
		}
		found = append(found, e)
	}
	return found
}
