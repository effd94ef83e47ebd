package registrar

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/internal/process/sockets"
	"github.com/musterhq/muster/internal/registry"
	lib "github.com/musterhq/muster/registrar"
)

// parseChecks returns the checks of the flag --check. Repeated types get IDs such as http-2.
func (f *runFlags) parseChecks() (checks []lib.CheckConfig, err error) {
	counts := map[string]int{}
	for _, text := range f.checks {
		c, err := parseCheck(text)
		if err != nil {
			return nil, fmt.Errorf("invalid --check %s: %w", redact.Text(text), err)
		}

		c.Rise, c.Fall = cmp.Or(c.Rise, f.rise), cmp.Or(c.Fall, f.fall)
		if c.TTL == 0 {
			c.Interval, c.Timeout = cmp.Or(c.Interval, f.interval), cmp.Or(c.Timeout, f.checkTimeout)
		}
		id := cmp.Or(c.ID, kindOf(c).String())
		if counts[id]++; counts[id] > 1 && c.ID == "" {
			c.ID = fmt.Sprint(id, "-", counts[id])
		}
		checks = append(checks, c)
	}
	return checks, nil
}

func kindOf(c lib.CheckConfig) registry.CheckKind {
	switch {
	case c.HTTP != "":
		return registry.CheckHTTP
	case c.TCP != "":
		return registry.CheckTCP
	case c.UDP != "":
		return registry.CheckUDP
	case c.GRPC != "":
		return registry.CheckGRPC
	case c.Exec != nil:
		return registry.CheckExec
	case c.Alias != "":
		return registry.CheckAlias
	}
	return registry.CheckTTL
}

// parseCheck parses TYPE[:TARGET], or a check as it is written in a file.
func parseCheck(text string) (c lib.CheckConfig, err error) {
	if strings.HasPrefix(text, "{") {
		return parseCheckFields(text)
	}

	kind, arg, _ := strings.Cut(text, ":")
	kind = strings.ToLower(kind)
	if kind == "tls" || kind == "grpcs" || (kind == "https" && !strings.HasPrefix(arg, "//")) {
		c.TLS = new(registry.CheckTLS)
	}
	switch kind {
	case "http", "https":
		c.HTTP = arg
		if strings.HasPrefix(arg, "//") {
			c.HTTP = text
		} else if !strings.HasPrefix(arg, "/") {
			return c, fmt.Errorf("use the form %s:/path, or a full URL", kind)
		}
	case "tcp", "tls":
		c.TCP = cmp.Or(arg, "tcp")
	case "udp":
		c.UDP = cmp.Or(arg, "udp")
	case "grpc", "grpcs":
		c.GRPC = strings.TrimPrefix(arg, "//")
		if c.GRPC == "" || c.GRPC[0] == '/' {
			c.GRPC = "grpc" + c.GRPC
		}
	case "exec":
		c.Exec = new(commandWords(arg))
	case "alias":
		if c.Alias = arg; c.Alias == "" {
			return c, errors.New("use the form alias:SERVICE")
		}
	case "ttl":
		if c.TTL, err = parse.Duration(arg); err != nil {
			return c, errors.New("use the form ttl:10s")
		}
	case "container":
		return c, errContainerCheck
	default:
		return c, errors.New("use http:/path, https:/path, tcp, tls, udp, grpc, grpcs, exec:COMMAND, " +
			"alias:SERVICE or ttl:10s")
	}
	return c, nil
}

var errContainerCheck = errors.New("only 'muster agent --docker' follows containers: use that, or exec:COMMAND")

func parseCheckFields(text string) (c lib.CheckConfig, err error) {
	fields, err := yamlfile.Parse([]byte(text))
	if err == nil {
		err = fields.Decode(&c)
	}
	if err == nil && c.Container != "" {
		err = errContainerCheck
	}
	return c, err
}

// commandWords returns the arguments that run a command line. Only a line with shell syntax needs
// a shell, which an image may lack.
func commandWords(line string) []string {
	words := strings.Fields(line)
	assigns := len(words) > 0 && strings.Contains(words[0], "=")
	if assigns || strings.ContainsAny(line, "\"'\\`$|&;<>()*?[~!#\n") {
		return []string{"/bin/sh", "-c", line}
	}
	return words
}

// nameHTTPPort names a service's lone unnamed port "http" if a plain HTTP check requests it.
func nameHTTPPort(s *lib.ServiceConfig) {
	port := s.Ports[""]
	if len(s.Ports) != 1 || port.Proto != "tcp" {
		return
	}

	requestsPort := func(c lib.CheckConfig) bool {
		if strings.HasPrefix(c.HTTP, "/") {
			return c.TLS == nil
		}
		u, err := url.Parse(c.HTTP)
		return err == nil && u.Scheme == "http" && cmp.Or(u.Port(), "80") == fmt.Sprint(port.Number) &&
			(strings.EqualFold(u.Hostname(), strings.Trim(s.Addr, "[]")) || isThisHost(u.Hostname()))
	}
	if slices.ContainsFunc(s.Checks, requestsPort) {
		s.Ports = map[string]lib.Port{"http": port}
	}
}

func isThisHost(host string) bool {
	if ip, err := netip.ParseAddr(host); err == nil {
		return sockets.IsLocal(ip)
	}
	name, _ := os.Hostname()
	return host == "" || strings.EqualFold(host, "localhost") || strings.EqualFold(host, name)
}
