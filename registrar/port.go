package registrar

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/registry"
)

// Port is a port number and protocol. In YAML it is a number, a string such as "53/udp", or a list
// of a TCP and a UDP port.
type Port struct {
	Number uint32
	Proto  string
	// UDP, if set, is the number of a UDP port that shares the name of this TCP port.
	UDP uint32 `json:",omitempty"`
}

// ParsePort parses a port such as "8080" or "53/udp", or a TCP and a UDP port such as "53,53/udp".
func ParsePort(s string) (Port, error) {
	first, second, isPair := strings.Cut(s, ",")
	p, err := parseOnePort(first)
	if err != nil || !isPair {
		return p, err
	}
	q, err := parseOnePort(second)
	if err != nil {
		return Port{}, err
	}

	if p.Proto == "udp" {
		p, q = q, p
	}
	if p.Proto != "tcp" || q.Proto != "udp" {
		return Port{}, invalid("ports %q: only a TCP and a UDP port can share a name: give each port its own", s)
	}
	p.UDP = q.Number
	return p, nil
}

func parseOnePort(s string) (Port, error) {
	num, proto, ok := strings.Cut(strings.ToLower(strings.TrimSpace(s)), "/")
	n, err := strconv.ParseUint(num, 10, 16)
	if err != nil || n == 0 || ok && proto == "" || strings.Contains(proto, ",") {
		return Port{}, invalid("port %q: expected a number from 1 to 65535, or NUMBER/udp", s)
	}
	if !ok {
		proto = registry.DefaultProto
	}
	return Port{Number: uint32(n), Proto: proto}, nil
}

// UnmarshalYAML accepts the forms that [ParsePort] accepts, and a pair written as a list.
func (p *Port) UnmarshalYAML(unmarshal func(any) error) error {
	var s string
	if err := unmarshal(&s); err != nil {
		var list []string
		if unmarshal(&list) != nil {
			return err
		}
		s = strings.Join(list, ",")
	}
	v, err := ParsePort(s)
	*p = v
	return err
}

// MarshalYAML returns the port as "NUMBER/PROTO", followed by any UDP port of the same name.
func (p Port) MarshalYAML() (any, error) {
	if p.UDP != 0 {
		return fmt.Sprintf("%d/%s,%d/udp", p.Number, p.Proto, p.UDP), nil
	}
	return fmt.Sprintf("%d/%s", p.Number, p.Proto), nil
}

// endpoints returns the port's endpoints. TCP comes first, for readers that look only at names.
func (p Port) endpoints(name, addr string) []registry.Endpoint {
	all := []registry.Endpoint{{Name: name, Proto: p.Proto, Addr: addr, Port: p.Number}}
	if p.UDP != 0 {
		all = append(all, registry.Endpoint{Name: name, Proto: "udp", Addr: addr, Port: p.UDP})
	}
	return all
}
