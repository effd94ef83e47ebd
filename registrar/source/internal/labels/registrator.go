package labels

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/parse"
)

// attributes maps the attributes of the Registrator tool to Muster's labels.
var attributes = map[string]string{
	"name": "name", "id": "id", "tags": "tags",
	"check_http": "check.http", "check_https": "check.http", "check_http_method": "check.method", "check_https_method": "check.method",
	"check_tcp": "check.tcp", "check_grpc": "check.grpc", "check_ttl": "check.ttl", "check_script": "check.exec", "check_cmd": "check.exec",
	"check_interval": "check.interval", "check_timeout": "check.timeout", "check_initial_status": "check.initial",
	"check_deregister_after": "deregister_after",
	"ignore":                 "", "check_grpc_use_tls": "", "check_tls_skip_verify": "",
}

// unknownCheck is the attribute that holds the name of an unknown SERVICE_CHECK_* variable.
const unknownCheck = "check_?"

// registrator translates the Registrator tool's SERVICE_* variables and labels to Muster's labels.
// It yields one service per port, with the names and IDs that Registrator would use.
func (w *Workload) registrator() map[string]map[string]string {
	byPort := w.attributesByPort()
	groups := map[string]map[string]string{}
	for _, p := range w.Ports {
		own, attrs := byPort[p.Number], map[string]string{}
		maps.Copy(attrs, byPort[0])
		maps.Copy(attrs, own)
		if attrs["ignore"] != "" || len(attrs) == 0 && !w.All {
			continue
		}
		keys := translate(attrs)
		image, _, _ := strings.Cut(strings.ReplaceAll(path.Base(w.Image), "@", ":"), ":")
		keys["name"] = cmp.Or(keys["name"], image)
		if len(w.Ports) > 1 && own["name"] == "" {
			keys["name"] += fmt.Sprintf("-%d", p.Number)
		}
		id := fmt.Sprintf("%s:%s:%d", w.Host, w.ID, p.Number)
		if p.Proto == "udp" {
			id, keys["tags"] = id+":udp", strings.TrimPrefix(keys["tags"]+",udp", ",")
		}
		keys["id"], keys["port"] = cmp.Or(keys["id"], id), fmt.Sprintf("%d/%s", p.Number, p.Proto)
		groups[keys["port"]] = keys
	}
	return groups
}

// attributesByPort returns the attributes by port. The key 0 holds those that apply to all ports.
// Labels override environment variables. Unlike Registrator, it ignores unknown variables, so that
// SERVICE_PASSWORD stays out of DNS.
func (w *Workload) attributesByPort() map[uint32]map[string]string {
	byPort := map[uint32]map[string]string{}
	add := func(name, value string, isLabel bool) {
		name, ok := strings.CutPrefix(name, "SERVICE_")
		name = strings.ToLower(name)
		var port uint32
		first, rest, _ := strings.Cut(name, "_")
		if n, err := strconv.ParseUint(first, 10, 16); err == nil {
			port, name = uint32(n), rest
		}
		if _, known := attributes[name]; !ok || !known && !isLabel && !strings.HasPrefix(name, "check_") {
			return
		}
		if byPort[port] == nil {
			byPort[port] = map[string]string{}
		}
		if _, known := attributes[name]; !known && !isLabel {
			name, value = unknownCheck, "SERVICE_"+strings.ToUpper(name)
		}
		byPort[port][name] = value
	}
	for _, v := range w.Env {
		name, value, _ := strings.Cut(v, "=")
		add(name, value, false)
	}
	for name, value := range w.Labels {
		add(name, value, true)
	}
	return byPort
}

func translate(attrs map[string]string) map[string]string {
	keys := map[string]string{}
	for name, value := range attrs {
		if key, known := attributes[name]; !known && name != unknownCheck {
			keys["meta."+name] = value
		} else if key != "" && value != "" {
			keys[key] = value
		}
	}
	if secure, _ := parse.Bool(attrs["check_grpc_use_tls"]); secure || attrs["check_https"] != "" {
		keys["check.http"] = attrs["check_https"]
		keys["check.tls.skip_verify"] = cmp.Or(attrs["check_tls_skip_verify"], "false")
	}
	// Check settings may have been given for all ports. If this port has only a TTL check, or no
	// check at all, drop the settings that do not apply to it.
	if keys["check.http"]+keys["check.tcp"]+keys["check.grpc"]+keys["check.exec"] == "" {
		ttl := keys["check.ttl"] != ""
		maps.DeleteFunc(keys, func(key, _ string) bool {
			return strings.HasPrefix(key, "check.") && !(ttl && (key == "check.ttl" || key == "check.initial"))
		})
		// If the kind of check is unknown, pass the variable on as an unknown key. The service is
		// then rejected, instead of being registered without its check.
		for name := range attrs {
			if _, known := attributes[name]; !ttl && !known && strings.HasPrefix(name, "check_") {
				keys[cmp.Or(attrs[unknownCheck], "SERVICE_"+strings.ToUpper(name))] = ""
			}
		}
	}
	return keys
}
