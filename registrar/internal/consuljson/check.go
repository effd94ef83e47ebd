package consuljson

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/redact"
	"github.com/musterhq/muster/registrar"
)

// Check is a check definition.
type Check struct {
	CheckID, ID, Name, ServiceID, Notes, Status            string              `json:",omitempty"`
	HTTP, TCP, UDP, GRPC, AliasService, Script             string              `json:",omitempty"`
	Args, ScriptArgs                                       []string            `json:",omitempty"`
	Method, Body, TLSServerName                            string              `json:",omitempty"`
	Header                                                 map[string][]string `json:",omitempty"`
	DisableRedirects, TLSSkipVerify, GRPCUseTLS, TCPUseTLS bool                `json:",omitempty"`
	TTL, Interval, Timeout, DeregisterCriticalServiceAfter duration            `json:",omitempty"`
	SuccessBeforePassing, FailuresBeforeCritical           uint16              `json:",omitempty"`

	// HideBody keeps the response body out of an HTTP check's output. Consul has no such field.
	HideBody bool `json:",omitempty"`
}

// UnmarshalJSON implements json.Unmarshaler.
func (c *Check) UnmarshalJSON(data []byte) error {
	return decodeFields(data, c, "token", "namespace", "outputmaxsize", "failuresbeforewarning")
}

// OwnID returns the CheckID of a check that is defined separately from its service.
func (c Check) OwnID() string { return cmp.Or(c.CheckID, c.ID, c.Name) }

// DefaultCheck is the stored id of the check that Consul calls service:ID.
const DefaultCheck = "service"

// StoredID converts Consul's ID of a service's check to the ID that Muster stores.
func StoredID(serviceID, checkID string) string {
	if checkID == "service:"+serviceID {
		return DefaultCheck
	}
	id := strings.TrimPrefix(checkID, "service:"+serviceID+":")
	if shown := redact.Text(id); shown != id { // true if the ID is a URL that contains credentials
		sum := sha256.Sum256([]byte(id))
		id = fmt.Sprintf("%s %x", shown, sum[:4])
	}
	return discovery.Label(id)
}

// CheckID converts a stored check ID to a Consul check ID that is unique on the node.
func CheckID(serviceID, stored string) string {
	if stored == DefaultCheck {
		return "service:" + serviceID
	}
	return "service:" + serviceID + ":" + stored
}

// config translates the check. Where the defaults of Consul and Muster differ, it uses Consul's: a
// single result changes the status, and redirects are followed.
func (c Check) config(serviceID string) (registrar.CheckConfig, error) {
	out := registrar.CheckConfig{
		ID: StoredID(serviceID, c.CheckID), Initial: c.Status, Rise: max(1, int(c.SuccessBeforePassing)), Fall: max(1, int(c.FailuresBeforeCritical)),
		HTTP: c.HTTP, TCP: withHost(c.TCP), UDP: withHost(c.UDP), GRPC: withHost(c.GRPC), Alias: c.AliasService, TTL: time.Duration(c.TTL),
	}
	if c.Script != "" {
		return out, fmt.Errorf("script: %w: commands run without a shell, and only from local files: use args instead of script, in a local service file", registrar.ErrForbidden)
	}
	if c.CheckID == "" {
		return out, errors.New("name: a check name is required")
	}
	if args := slices.Concat(c.Args, c.ScriptArgs); len(args) > 0 {
		out.Exec = &args
	}
	if c.TTL == 0 && c.AliasService == "" {
		out.Interval = max(time.Second, cmp.Or(time.Duration(c.Interval), discovery.DefaultCheckInterval))
		out.Timeout = min(out.Interval, cmp.Or(time.Duration(c.Timeout), 10*time.Second))
	}
	if c.HTTP != "" {
		out.Method, out.Send, out.Redirects, out.HideBody = c.Method, c.Body, !c.DisableRedirects, c.HideBody
		if len(c.Header) > 0 {
			headers := map[string]string{}
			for name, values := range c.Header {
				headers[name] = strings.Join(values, ", ")
			}
			out.Headers = &headers
		}
	}
	if strings.HasPrefix(strings.ToLower(c.HTTP), "https:") || c.GRPC != "" && c.GRPCUseTLS || c.TCP != "" && c.TCPUseTLS {
		out.TLS = &discovery.CheckTLS{ServerName: c.TLSServerName, SkipVerify: c.TLSSkipVerify}
	}
	return out, nil
}

func withHost(address string) string {
	if strings.HasPrefix(address, ":") {
		return "localhost" + address
	}
	return address
}
