// Package labels converts container labels or pod annotations to services. It reads Muster's labels
// (muster.*) and the labels of the Registrator tool (SERVICE_*), and does no I/O.
//
// Labels can come from images, so they are not trusted: they cannot set an address, and their
// checks can name only paths and the service's own ports.
package labels

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/registrar"
)

// maxServices bounds the services of one workload, so that the workload cannot use up the host's
// limit on services.
const maxServices = 64

// Workload is a container or a pod.
type Workload struct {
	// ID is unique on the host. Name is the default service name.
	ID, Name string
	Labels   map[string]string
	// Ports are the workload's own ports that clients can reach.
	Ports []registrar.Port
	// Locate returns the address and port at which clients reach one of the workload's ports. An
	// empty address means the host's address.
	Locate func(registrar.Port) (string, registrar.Port, error)

	// Host, Image and Env are used to name services in the same way as the Registrator tool. If All
	// is set, the workload's ports are registered even if it has no labels.
	Host, Image string
	Env         []string
	All         bool
}

// fields lists the service fields that may follow "muster." in a label. Any other word in that
// position is the name of one of the workload's services.
var fields = []string{
	"enable", "name", "id", "ns", "version", "port", "ports", "tags", "meta", "weight", "warn_weight", "priority", "deregister_after", "check",
}

// Services returns the valid services, and the joined errors of the invalid ones.
func (w *Workload) Services() ([]registrar.ServiceConfig, error) {
	groups := map[string]map[string]string{}
	for label, value := range w.Labels {
		key, ours := strings.CutPrefix(label, "muster.")
		if !ours {
			continue
		}
		group, rest, nested := strings.Cut(key, ".")
		if !nested || slices.Contains(fields, group) {
			group, rest = "", key
		}
		if groups[group] == nil {
			groups[group] = map[string]string{}
		}
		groups[group][rest] = value
	}
	if on, err := enabled(groups[""]); !on {
		return nil, err
	}
	if len(groups) == 0 {
		return w.registrator()
	}
	if _, ok := groups[""]["enable"]; ok && len(groups[""]) == 1 && len(groups) > 1 {
		delete(groups, "")
	}
	for _, group := range slices.Sorted(maps.Keys(groups)) {
		if group != "" && groups[""] != nil && looksLikeCheck(groups[group]) {
			delete(groups, "")
			services, err := w.build(groups)
			return services, errors.Join(err, fmt.Errorf("the main service is not registered, because the labels muster.%.80s.* look like a misspelled health check: use muster.check.*", group))
		}
	}
	return w.build(groups)
}

// looksLikeCheck reports whether a group of labels names a kind of check, such as http, in the
// position of a service field. An example is muster.checks.http, a misspelling of
// muster.check.http.
func looksLikeCheck(keys map[string]string) bool {
	kinds := []string{"http", "https", "tcp", "udp", "grpc", "ttl", "exec", "alias", "container"}
	found := false
	for key := range keys {
		parts := strings.Split(key, ".")
		if slices.Contains(fields, parts[0]) {
			return false
		}
		found = found || slices.Contains(kinds, parts[len(parts)-1])
	}
	return found
}

func enabled(keys map[string]string) (bool, error) {
	on, err := parse.Bool(cmp.Or(keys["enable"], "true"))
	if err != nil {
		return false, fmt.Errorf("enable: %w", err)
	}
	return on, nil
}

func tooMany(services int) error {
	return fmt.Errorf("the labels define %d services: at most %d are allowed", services, maxServices)
}

var errCommand = errors.New("labels cannot define exec or container checks: " +
	"add a HEALTHCHECK to the container, and its result is used automatically; " +
	"under 'muster agent --kubernetes', add a readiness probe")

func (w *Workload) build(groups map[string]map[string]string) (services []registrar.ServiceConfig, err error) {
	if len(groups) > maxServices {
		return nil, tooMany(len(groups))
	}
	for _, group := range slices.Sorted(maps.Keys(groups)) {
		on, invalid := enabled(groups[group])
		var s registrar.ServiceConfig
		if on {
			s, invalid = w.service(group, groups[group])
		}
		if invalid != nil {
			err = errors.Join(err, fmt.Errorf("service %.80q: %w", cmp.Or(groups[group]["name"], group, w.Name), invalid))
		} else if on {
			services = append(services, s)
		}
	}
	return services, err
}

func (w *Workload) service(group string, keys map[string]string) (registrar.ServiceConfig, error) {
	s := registrar.ServiceConfig{Foreign: true, Name: cmp.Or(group, w.Name), ID: w.ID}
	if group != "" {
		s.ID += "-" + group
	}
	var service, check yamlfile.Value
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		switch field, rest, _ := strings.Cut(key, "."); {
		case !slices.Contains(fields, field):
			return s, fmt.Errorf("%.80q is unknown: valid fields are %s", key, strings.Join(fields, ", "))
		case field == "check":
			put(&check, rest, keys[key])
		case key != "enable" && key != "port":
			put(&service, key, keys[key])
		}
	}
	if check.Kind != yamlfile.Nothing {
		c, err := readCheck(check)
		if err != nil {
			return s, fmt.Errorf("check: %w", err)
		}
		s.Checks = append(s.Checks, c)
	}
	if err := decode(service, &s); err != nil {
		return s, err
	}
	err := w.locate(&s, keys["port"])
	return s, err
}

// put sets a field of section to text. path has the form NAME or NAME.KEY, and KEY may contain
// dots.
func put(section *yamlfile.Value, path, text string) {
	section.Kind = yamlfile.Section
	name, key, nested := strings.Cut(path, ".")
	if nested {
		i := slices.IndexFunc(section.Fields, func(f yamlfile.Field) bool { return f.Name == name && f.Kind == yamlfile.Section })
		if i < 0 {
			i = len(section.Fields)
			section.Fields = append(section.Fields, yamlfile.Field{Name: name, Kind: yamlfile.Section})
		}
		section, name = &section.Fields[i].Value, key
	}
	section.Fields = append(section.Fields, yamlfile.Field{Name: name, Kind: yamlfile.Text, Text: text})
}

// decode decodes labels like the fields of a service file. It removes line numbers from errors.
func decode(v yamlfile.Value, into any) error {
	if err := v.Decode(into); err != nil {
		return errors.New(strings.ReplaceAll(err.Error(), "line 0: ", ""))
	}
	return nil
}

func readCheck(v yamlfile.Value) (c registrar.CheckConfig, err error) {
	if err := decode(v, &c); err != nil {
		return c, err
	}
	switch {
	case c.Exec != nil || c.Container != "":
		return c, errCommand
	case c.HTTP != "" && c.HTTP[0] != '/', strings.Contains(c.TCP+c.UDP+c.GRPC, ":"):
		return c, errors.New("a check defined in labels may only connect to the service's own ports: specify a path such as /healthz, a port's name, or true")
	}
	for kind, port := range map[string]*string{"tcp": &c.TCP, "udp": &c.UDP, "grpc": &c.GRPC} {
		if yes, _ := parse.Bool(*port); yes {
			// This value selects the port that is named after the protocol, or else the service's
			// only port.
			*port = kind
		}
	}
	return c, nil
}

// locate sets the service's address and ports to those at which clients reach the workload. The
// argument port is the value of the "port" label.
func (w *Workload) locate(s *registrar.ServiceConfig, port string) error {
	switch {
	case port != "" && s.Ports != nil:
		return errors.New("both port and ports.NAME are set: use only one of them")
	case port == "none" || s.Ports != nil:
	case port != "":
		p, err := registrar.ParsePort(port)
		if err != nil {
			return err
		}
		s.Ports = map[string]registrar.Port{"": p}
	case len(w.Ports) > 1:
		return fmt.Errorf("found %d ports: choose one with the label muster.port, or name them with muster.ports.NAME", len(w.Ports))
	case len(w.Ports) == 1:
		s.Ports = map[string]registrar.Port{"": w.Ports[0]}
	}
	for i, name := range slices.Sorted(maps.Keys(s.Ports)) {
		addr, p, err := w.locatePort(s.Ports[name])
		if err != nil {
			return err
		}
		if i > 0 && addr != s.Addr {
			return errAddresses
		}
		s.Addr, s.Ports[name] = addr, p
	}
	return nil
}

var errAddresses = errors.New("the service's ports are published on different addresses: " +
	"publish them on one address, or define separate services")

// locatePort is like w.Locate, but also locates a UDP port that shares the name of p.
func (w *Workload) locatePort(p registrar.Port) (string, registrar.Port, error) {
	addr, at, err := w.Locate(registrar.Port{Number: p.Number, Proto: p.Proto})
	if err != nil || p.UDP == 0 {
		return addr, at, err
	}
	udpAddr, udp, err := w.Locate(registrar.Port{Number: p.UDP, Proto: "udp"})
	if err == nil && udpAddr != addr {
		err = errAddresses
	}
	at.UDP = udp.Number
	return addr, at, err
}
