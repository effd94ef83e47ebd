package labels

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consuljson"
)

// checkKinds lists the kinds of check in Registrator's order of precedence.
var checkKinds = []string{"http", "https", "cmd", "script", "ttl", "tcp", "grpc"}

// checkKind returns the kind of the service's check, or "" if it has none. As in Registrator, any
// value but the empty one selects a kind, even "false".
func (a attributes) checkKind() (string, error) {
	for _, kind := range checkKinds {
		if a["check_"+kind] != "" {
			return kind, nil
		}
	}
	// Reject the service instead of registering it without the check that its author wanted.
	for _, name := range slices.Sorted(maps.Keys(a)) {
		if strings.HasPrefix(name, "check_") && !slices.Contains(known, name) {
			return "", fmt.Errorf("%.80s is not a kind of check: use SERVICE_CHECK_HTTP, _HTTPS, _TTL, _TCP or _GRPC",
				cmp.Or(a[unknownCheck], "SERVICE_"+strings.ToUpper(name)))
		}
	}
	return "", nil
}

// checkedService returns a service that has only a name, an ID and the attributes' check. It reads
// the definition that Registrator would send to Consul, so that Consul's defaults apply.
func (a attributes) checkedService(name, id string) (s registrar.ServiceConfig, err error) {
	kind, err := a.checkKind()
	if err != nil {
		return s, err
	}
	definition := map[string]any{"Name": name, "ID": id}
	if kind != "" {
		if definition["Check"], err = a.consulCheck(kind); err != nil {
			return s, err
		}
	}
	var service consuljson.Service
	text, err := json.Marshal(definition)
	if err == nil {
		err = json.Unmarshal(text, &service)
	}
	if err == nil {
		s, err = service.Config()
	}
	if err != nil || kind == "" {
		return s, err
	}
	// Consul's API shows the check as service:ID. Muster's own APIs name it after its kind.
	s.Checks[0].ID, s.Checks[0].Consul.ID = strings.TrimSuffix(kind, "s"), "service:"+id
	if kind == "https" {
		// Registrator applies this attribute only to gRPC, and cannot skip the verification here.
		skip, _ := parse.Bool(a["check_tls_skip_verify"])
		s.Checks[0].TLS = &registry.CheckTLS{SkipVerify: skip}
	}
	return s, nil
}

// consulCheck returns the fields of Consul's check definition. Its target is a path or a protocol,
// which the registrar completes with the service's address.
func (a attributes) consulCheck(kind string) (map[string]any, error) {
	check := map[string]any{"Status": a["check_initial_status"]}
	durations := map[string]string{"check_deregister_after": "DeregisterCriticalServiceAfter"}
	if kind == "ttl" {
		durations["check_ttl"] = "TTL"
	} else {
		check["Interval"], durations["check_interval"], durations["check_timeout"] = "10s", "Interval", "Timeout"
	}
	for _, name := range slices.Sorted(maps.Keys(durations)) {
		if a[name] == "" {
			continue
		}
		// Consul refuses forms such as 15 and 1d, but running containers may have them.
		d, err := parse.Duration(a[name])
		if err != nil || d < 0 {
			return nil, fmt.Errorf("SERVICE_%s: %.80q is not a duration: use a form such as 15s", strings.ToUpper(name), a[name])
		}
		if d == 0 && name == "check_ttl" { // Consul's rules would drop the check as empty
			return nil, errors.New("SERVICE_CHECK_TTL is zero: use a duration such as 15s, or an empty value for no TTL check")
		}
		check[durations[name]] = d.String()
	}
	switch kind {
	case "cmd", "script":
		return nil, errCommand
	case "http", "https":
		check["HTTP"], check["Method"] = a["check_"+kind], a["check_"+kind+"_method"]
		if a["check_"+kind][0] != '/' {
			return nil, fmt.Errorf("SERVICE_CHECK_%s may only connect to the service's own ports: specify a path such as /healthz", strings.ToUpper(kind))
		}
	case "tcp":
		check["TCP"] = kind
	case "grpc":
		secure := a["check_grpc_use_tls"] != ""
		check["GRPC"], check["GRPCUseTLS"], check["TLSSkipVerify"] = kind, secure, secure && a["check_tls_skip_verify"] != ""
	}
	return check, nil
}

// checkOverTCP points the check of s, whose port p is not a TCP port, at the workload's TCP port
// of the same number. Registrator's checks always use TCP, which suits a DNS server, for example.
func (w *Workload) checkOverTCP(s *registrar.ServiceConfig, p registrar.Port) error {
	twin := registrar.Port{Number: p.Number, Proto: "tcp"}
	addr, published, err := w.Locate(twin)
	if err != nil || addr != s.Addr || !slices.Contains(w.Ports, twin) {
		return fmt.Errorf("the check of port %d/%s connects with TCP: publish %[1]d/tcp on the same address, or limit the check to another port with SERVICE_PORT_CHECK_*", p.Number, p.Proto)
	}
	switch c, target := &s.Checks[0], net.JoinHostPort(cmp.Or(addr, "localhost"), number(published)); {
	case c.TCP != "":
		c.TCP = target
	case c.GRPC != "":
		c.GRPC = target
	case c.TLS != nil:
		c.HTTP = "https://" + target + c.HTTP
	default:
		c.HTTP = "http://" + target + c.HTTP
	}
	return nil
}
