package consuljson

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/internal/registry/consulnode"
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
	FailuresBeforeWarning                                  uint16              `json:",omitempty"`
	OutputMaxSize                                          int                 `json:",omitempty"`
	// Namespace selects the service of a check that is registered separately.
	Namespace string `json:"-"`

	// HideBody is the hide_body of Muster's own checks. Consul has no such field.
	HideBody *bool `json:",omitempty"`
}

// UnmarshalJSON implements json.Unmarshaler.
func (c *Check) UnmarshalJSON(data []byte) error {
	// shell and h2ping_use_tls only modify kinds of checks that are refused.
	return decodeFields(data, c, "token", "shell", "h2pingusetls")
}

// OwnID returns the CheckID of a check that is defined separately from its service.
func (c Check) OwnID() string { return cmp.Or(c.CheckID, c.ID, c.Name) }

// DefaultCheck is the stored id of the check that Consul calls service:ID.
const DefaultCheck = consulnode.DefaultCheck

// StoredID converts Consul's ID of a service's check to the ID that Muster stores.
func StoredID(serviceID, checkID string) string { return consulnode.StoredID(serviceID, checkID) }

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
		ID: StoredID(serviceID, c.CheckID), Initial: c.Status, Rise: 1, Fall: 1, Consul: c.details(serviceID),
		HTTP: c.HTTP, TCP: withHost(c.TCP), UDP: withHost(c.UDP), GRPC: withHost(c.GRPC), Alias: c.AliasService, TTL: time.Duration(c.TTL),
	}
	if c.Script != "" {
		return out, fmt.Errorf("script: %w: commands run without a shell, and only from local files: use args instead of script, in a local service file", registrar.ErrForbidden)
	}
	if c.CheckID == "" {
		return out, errors.New("name: a check name is required")
	}
	if c.OutputMaxSize < 0 {
		return out, errors.New("output_max_size: the size is negative: specify a number of bytes")
	}
	timeout := 10 * time.Second
	if args := slices.Concat(c.Args, c.ScriptArgs); len(args) > 0 {
		out.Exec, timeout = &args, 30*time.Second
	}
	if c.TTL > 0 {
		out.TTL = max(out.TTL, registry.MinCheckInterval)
	}
	if c.TTL == 0 && c.AliasService == "" {
		out.Interval = max(time.Second, cmp.Or(time.Duration(c.Interval), registry.DefaultCheckInterval))
		out.Timeout = cmp.Or(time.Duration(c.Timeout), timeout)
		out.Rise, out.Fall = max(1, int(c.SuccessBeforePassing)), max(1, int(c.FailuresBeforeCritical))
		out.Consul.WarnAfter = int(c.FailuresBeforeWarning)
	}
	if c.HTTP != "" {
		out.Method, out.Send, out.Redirects = c.Method, c.Body, !c.DisableRedirects
		if c.HideBody != nil {
			out.HideBody, out.StoreBody = *c.HideBody, !*c.HideBody
		}
		var headers map[string]string
		if out.HTTP, headers = c.request(); len(headers) > 0 {
			out.Headers = &headers
		}
	}
	scheme, _, _ := strings.Cut(strings.ToLower(c.HTTP), ":")
	mayRedirect := scheme == "http" && (c.TLSSkipVerify || c.TLSServerName != "") // to https
	if scheme == "https" || mayRedirect || c.GRPC != "" && c.GRPCUseTLS || c.TCP != "" && c.TCPUseTLS {
		out.TLS = &registry.CheckTLS{ServerName: c.TLSServerName, SkipVerify: c.TLSSkipVerify}
	}
	return out, nil
}

// request returns the URL and headers of an HTTP check. It moves a login from the URL to a header,
// which keeps the login out of messages.
func (c Check) request() (target string, headers map[string]string) {
	headers = map[string]string{}
	authorized := false
	for name, values := range c.Header {
		headers[name] = strings.Join(values, ", ")
		authorized = authorized || strings.EqualFold(name, "Authorization")
	}
	u, err := url.Parse(c.HTTP)
	if err != nil || u.User == nil {
		return c.HTTP, headers
	}
	if !authorized {
		password, _ := u.User.Password()
		headers["Authorization"] = "Basic " + base64.StdEncoding.EncodeToString([]byte(u.User.Username()+":"+password))
	}
	u.User = nil
	return u.String(), headers
}

// details returns the parts of the definition that the registry has no fields for. It redacts the
// texts, because they are often a URL, which may contain credentials.
func (c Check) details(serviceID string) *consuldef.Check {
	d := &consuldef.Check{Name: redact.Text(c.Name), Notes: redact.Text(c.Notes), Type: c.kind(), MaxOutput: c.OutputMaxSize}
	// A redacted ID might not be unique, so the stored ID is shown in its place.
	if c.CheckID != CheckID(serviceID, StoredID(serviceID, c.CheckID)) && redact.Text(c.CheckID) == c.CheckID {
		d.ID = c.CheckID
	}
	if c.DeregisterCriticalServiceAfter > 0 {
		d.DeregisterAfter = max(time.Duration(c.DeregisterCriticalServiceAfter), time.Minute) // Consul's minimum
	}
	return d
}

// kind returns the check's type as Consul names it.
func (c Check) kind() string {
	switch {
	case c.HTTP != "":
		return "http"
	case c.TCP != "":
		return "tcp"
	case c.UDP != "":
		return "udp"
	case c.GRPC != "":
		return "grpc"
	case c.AliasService != "":
		return "alias"
	case c.TTL != 0:
		return "ttl"
	}
	return "script"
}

func withHost(address string) string {
	if strings.HasPrefix(address, ":") {
		return "localhost" + address
	}
	return address
}
