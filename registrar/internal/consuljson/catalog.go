package consuljson

import (
	"encoding/json"
	"reflect"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/registry/consuldef"
)

// CatalogRegistration is the body of a request to /v1/catalog/register.
type CatalogRegistration struct {
	ID, Node, Address, Datacenter string
	TaggedAddresses, NodeMeta     map[string]string
	Locality                      consuldef.Locality
	SkipNodeUpdate                bool
	Service                       *CatalogService
	Check, Checks                 many[CatalogCheck]
}

// UnmarshalJSON implements json.Unmarshaler.
func (r *CatalogRegistration) UnmarshalJSON(data []byte) error {
	return decodeFields(data, r, "token", "namespace")
}

// CatalogService is a service in the form in which the catalog lists it. Clients send such a value
// back with the fields that only Consul sets.
type CatalogService struct{ Service }

// UnmarshalJSON implements json.Unmarshaler.
func (s *CatalogService) UnmarshalJSON(data []byte) error {
	var given map[string]json.RawMessage
	if err := Unmarshal(data, &given); err != nil {
		return err
	}
	fields := map[string]json.RawMessage{}
	for key, value := range given {
		switch strings.ToLower(strings.ReplaceAll(key, "_", "")) {
		case "createindex", "modifyindex", "contenthash", "datacenter":
		case "service":
			fields["Name"] = value
		case "name", "check", "checks":
			return unsupported(key, strings.ToLower(key))
		case "proxy":
			var proxy any
			if json.Unmarshal(value, &proxy) != nil || !isBlank(proxy) {
				fields[key] = value
			}
		default:
			fields[key] = value
		}
	}
	data, err := json.Marshal(fields)
	if err != nil {
		return err
	}
	return s.Service.UnmarshalJSON(data)
}

// isBlank is like isEmpty, but also accepts objects that hold only empty objects.
func isBlank(v any) bool {
	fields, ok := v.(map[string]any)
	for _, field := range fields {
		if !isBlank(field) {
			return false
		}
	}
	return ok || isEmpty(v)
}

// CatalogCheck is a stored status. Nothing runs its Definition.
type CatalogCheck struct {
	Node, CheckID, Name, Status, Notes, Output, ServiceID, Namespace, Type string
	Definition                                                             CatalogDefinition
}

// UnmarshalJSON implements json.Unmarshaler.
func (c *CatalogCheck) UnmarshalJSON(data []byte) error {
	if err := decodeFields(data, c, "servicename", "servicetags", "createindex", "modifyindex", "interval", "timeout", "exposedport"); err != nil {
		return err
	}
	if d := c.Definition.Stored; d != nil && c.Type == "" && d.HTTP+d.TCP+d.UDP+d.GRPC != "" {
		c.Type = Check{HTTP: d.HTTP, TCP: d.TCP, UDP: d.UDP, GRPC: d.GRPC}.kind()
	}
	return nil
}

// CatalogDefinition is the definition of a CatalogCheck.
type CatalogDefinition struct {
	Stored *consuldef.Definition // without credentials; nil if the definition is empty
}

// UnmarshalJSON implements json.Unmarshaler. Like Consul, it ignores unknown fields, and normalizes
// durations.
func (c *CatalogDefinition) UnmarshalJSON(data []byte) error {
	var given struct {
		consuldef.Definition
		Interval, Timeout, DeregisterCriticalServiceAfter, TTL duration
	}
	if err := Unmarshal(data, &given); err != nil {
		return err
	}

	text := func(d duration) string {
		if d == 0 {
			return ""
		}
		return time.Duration(d).String()
	}
	d := given.Definition
	removeCredentials(&d)
	d.Interval, d.Timeout, d.TTL = text(given.Interval), text(given.Timeout), time.Duration(given.TTL)
	d.DeregisterCriticalServiceAfter = text(given.DeregisterCriticalServiceAfter)
	if !reflect.ValueOf(d).IsZero() {
		c.Stored = &d
	}
	return nil
}

// removeCredentials prepares d for the registry, whose readers may see its keys and their history.
func removeCredentials(d *consuldef.Definition) {
	for _, target := range []*string{&d.HTTP, &d.TCP, &d.UDP, &d.GRPC, &d.H2PING} {
		*target = redact.Target(*target)
	}
	for name, values := range d.Header {
		for i, value := range values {
			values[i] = redact.Header(name, value)
		}
	}
	d.Body, d.ScriptArgs = redact.Body(d.Body), redact.Arguments(d.ScriptArgs)
}

// CatalogDeregistration is the body of a request to /v1/catalog/deregister.
type CatalogDeregistration struct{ Node, Datacenter, ServiceID, CheckID, Namespace string }

// UnmarshalJSON implements json.Unmarshaler.
func (r *CatalogDeregistration) UnmarshalJSON(data []byte) error {
	return decodeFields(data, r, "token", "address")
}
