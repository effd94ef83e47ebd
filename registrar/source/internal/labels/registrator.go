package labels

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/registrar"
)

// known lists the attributes that have a meaning to the Registrator tool.
var known = []string{
	"name", "id", "tags", "ignore",
	"check_http", "check_https", "check_cmd", "check_script", "check_ttl", "check_tcp", "check_grpc",
	"check_http_method", "check_https_method", "check_grpc_use_tls", "check_tls_skip_verify",
	"check_interval", "check_timeout", "check_initial_status", "check_deregister_after",
}

// unknownCheck is the attribute that holds the name of an unknown SERVICE_CHECK_* variable.
const unknownCheck = "check_?"

// allPorts is the key of the attributes that name no port.
const allPorts = ""

// attributes are the SERVICE_* labels and variables, in lower case and without prefix and port.
type attributes map[string]string

// registrator returns the services that the Registrator tool would register in Consul: one for each
// port, with the same name, ID, tags and check.
//
// Checks behave as in Consul: the interval and timeout default to 10s, one result changes the
// status, CHECK_DEREGISTER_AFTER is at least a minute, and the ID is service:ID. The check of a UDP
// port connects to the TCP port of the same number.
func (w *Workload) registrator() (services []registrar.ServiceConfig, err error) {
	byPort := w.attributesByPort()
	ports := slices.DeleteFunc(slices.Clone(w.Ports), func(p registrar.Port) bool {
		own, shared := byPort[number(p)], byPort[allPorts]
		ignore, set := own["ignore"]
		if !set {
			ignore = shared["ignore"]
		}
		return ignore != "" || len(own)+len(shared) == 0 && !w.All
	})
	if len(ports) > maxServices {
		return nil, tooMany(len(ports))
	}
	slices.SortFunc(ports, func(a, b registrar.Port) int {
		return cmp.Or(cmp.Compare(a.Number, b.Number), strings.Compare(a.Proto, b.Proto))
	})
	for _, p := range ports {
		s, invalid := w.portService(p, byPort[allPorts], byPort[number(p)])
		if invalid != nil {
			err = errors.Join(err, fmt.Errorf("service %.80q: %w", s.Name, invalid))
			continue
		}
		services = append(services, s)
	}
	return services, err
}

func number(p registrar.Port) string { return strconv.FormatUint(uint64(p.Number), 10) }

// portService returns the service of the port p. Its own attributes override the shared ones, even
// if they are empty.
func (w *Workload) portService(p registrar.Port, shared, own attributes) (s registrar.ServiceConfig, err error) {
	attrs := attributes{}
	maps.Copy(attrs, shared)
	maps.Copy(attrs, own)
	image, _, _ := strings.Cut(strings.ReplaceAll(path.Base(w.Image), "@", ":"), ":")
	name, id, tags := cmp.Or(attrs["name"], image, w.Name), w.Host+":"+w.ID+":"+number(p), splitTags(attrs["tags"])
	if _, named := own["name"]; len(w.Ports) > 1 && !named {
		name += "-" + number(p)
	}
	if p.Proto == "udp" {
		id, tags = id+":udp", append(tags, "udp")
	}
	s, err = attrs.checkedService(name, cmp.Or(attrs["id"], id))
	s.Name, s.Tags = name, tags
	if err != nil {
		return s, err
	}
	for key, value := range attrs {
		if !slices.Contains(known, key) && key != unknownCheck {
			if s.Meta == nil {
				s.Meta = map[string]string{}
			}
			s.Meta[key] = value
		}
	}
	s.Consul.NoAddress = false // Registrator always sends an address
	s.Ports = map[string]registrar.Port{"": p}
	if err := w.locate(&s, ""); err != nil {
		return s, err
	}
	if p.Proto != "tcp" && len(s.Checks) > 0 && s.Checks[0].TTL == 0 {
		err = w.checkOverTCP(&s, p)
	}
	return s, err
}

// splitTags splits a list at each comma that does not follow a backslash.
func splitTags(list string) (tags []string) {
	const comma = "\x00" // no valid tag contains it
	for tag := range strings.SplitSeq(strings.ReplaceAll(list, `\,`, comma), ",") {
		if tag = strings.TrimSpace(tag); tag != "" {
			tags = append(tags, strings.ReplaceAll(tag, comma, ","))
		}
	}
	return tags
}

// attributesByPort returns the attributes by port number. Labels override environment variables.
// Unlike Registrator, it ignores unknown variables, so that SERVICE_PASSWORD stays out of DNS.
func (w *Workload) attributesByPort() map[string]attributes {
	byPort := map[string]attributes{}
	add := func(name, value string, isLabel bool) {
		name, ok := strings.CutPrefix(name, "SERVICE_")
		name, port := strings.ToLower(name), allPorts
		first, rest, nested := strings.Cut(name, "_")
		if _, err := strconv.Atoi(first); err == nil && nested {
			port, name = first, rest
		}
		hidden := !isLabel && !slices.Contains(known, name)
		if !ok || name == "" || hidden && !strings.HasPrefix(name, "check_") {
			return
		}
		if byPort[port] == nil {
			byPort[port] = attributes{}
		}
		if hidden {
			name, value = unknownCheck, "SERVICE_"+strings.ToUpper(name)
		}
		byPort[port][name] = value
	}
	for _, v := range w.Env {
		if name, value, set := strings.Cut(v, "="); set {
			add(name, value, false)
		}
	}
	// Names that differ only in case must give the same result each time.
	for _, name := range slices.Sorted(maps.Keys(w.Labels)) {
		add(name, w.Labels[name], true)
	}
	return byPort
}
