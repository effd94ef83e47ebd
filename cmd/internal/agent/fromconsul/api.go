package fromconsul

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/connect"
)

const requestTimeout = 20 * time.Second

var (
	errDenied    = errors.New("access is denied")
	errNotConsul = errors.New("the agent at Consul's address is Muster's: " +
		"this host has moved already, or CONSUL_HTTP_ADDR is wrong")
)

// An api is a client of Consul's HTTP API, at either system.
type api struct {
	system, base, token string
	remedy              string // for errDenied
	client              *http.Client
}

func newAPI(system, address string, security *tls.Config) *api {
	base, transport := connect.HTTP(address, security, requestTimeout)
	transport.DisableKeepAlives = false
	return &api{system: system, base: base, client: &http.Client{Transport: transport, Timeout: requestTimeout}}
}

func musterAPI(address string) *api {
	a := newAPI("Muster", address, nil)
	a.token = os.Getenv("MUSTER_HTTP_TOKEN")
	a.remedy = "set MUSTER_HTTP_TOKEN to NAME:PASSWORD of a user with that permission"
	return a
}

func consulAPI() (*api, error) {
	address := cmp.Or(os.Getenv("CONSUL_HTTP_ADDR"), "127.0.0.1:8500")
	security, err := consulTLS(address)
	if err != nil {
		return nil, err
	}

	a := newAPI("Consul", address, security)
	a.token = os.Getenv("CONSUL_HTTP_TOKEN")
	a.remedy = "set CONSUL_HTTP_TOKEN to a token that may read the agent, and all nodes, services and prepared " +
		"queries; sudo needs -E"
	if path := os.Getenv("CONSUL_HTTP_TOKEN_FILE"); path != "" {
		if a.token, err = connect.ReadPassword(path); err != nil {
			return nil, fmt.Errorf("CONSUL_HTTP_TOKEN_FILE: %w", err)
		}
	}
	return a, nil
}

// consulTLS returns nil unless the address or the environment asks for TLS.
func consulTLS(address string) (*tls.Config, error) {
	var access connect.Access
	if ssl, _ := strconv.ParseBool(os.Getenv("CONSUL_HTTP_SSL")); ssl || strings.HasPrefix(address, "https://") {
		verify, err := strconv.ParseBool(os.Getenv("CONSUL_HTTP_SSL_VERIFY"))
		access = connect.Access{
			Endpoints:      []string{address},
			TLS:            true,
			CA:             os.Getenv("CONSUL_CACERT"),
			Cert:           os.Getenv("CONSUL_CLIENT_CERT"),
			Key:            os.Getenv("CONSUL_CLIENT_KEY"),
			ServerName:     os.Getenv("CONSUL_TLS_SERVER_NAME"),
			AnyCertificate: err == nil && !verify,
			Said:           "CONSUL_CACERT, CONSUL_CLIENT_CERT and CONSUL_CLIENT_KEY",
		}
	}
	return access.TLSConfig()
}

// get decodes the result of a path below /v1/.
func (a *api) get(ctx context.Context, path string, into any) error {
	return a.call(ctx, http.MethodGet, path, nil, into)
}

func (a *api) call(ctx context.Context, method, path string, body []byte, into any) error {
	q, err := http.NewRequestWithContext(ctx, method, a.base+"/v1/"+path, bytes.NewReader(body))
	if err != nil {
		return fmt.Errorf("%s's address: %w", a.system, err)
	}
	if a.token != "" {
		q.Header.Set("X-Consul-Token", a.token)
	}
	r, err := a.client.Do(q)
	if err != nil {
		return fmt.Errorf("%s does not answer at %s: %w", a.system, q.URL.Host, errors.Unwrap(err))
	}
	defer r.Body.Close()

	data, err := io.ReadAll(r.Body)
	switch {
	case err != nil:
	case r.StatusCode == http.StatusForbidden:
		err = fmt.Errorf("%w (%.400s): %s", errDenied, bytes.TrimSpace(data), a.remedy)
	case r.StatusCode != http.StatusOK:
		err = fmt.Errorf("%s: %.400s", r.Status, bytes.TrimSpace(data))
	case r.Header.Get("X-Consul-Results-Filtered-By-Acls") == "true":
		err = fmt.Errorf("%w to a part of the result: %s", errDenied, a.remedy)
	case r.Header.Get("X-Consul-Knownleader") == "false":
		err = errors.New("the result is stale: wait until the agent reaches its cluster")
	default:
		err = json.Unmarshal(data, into)
	}
	if err != nil {
		return fmt.Errorf("%s's /v1/%s: %w", a.system, path, err)
	}
	return nil
}

// agentSelf is the result of /v1/agent/self.
type agentSelf struct {
	Config      struct{ Datacenter, NodeName, NodeID, Revision string }
	DebugConfig struct {
		DNSAddrs, DNSRecursors  []string
		DNSDomain, DNSAltDomain string
		DNSOnlyPassing          bool
	}
}

// identify describes Consul's agent, whose address Muster's takes in the end.
func (a *api) identify(ctx context.Context) (self agentSelf, err error) {
	err = a.get(ctx, "agent/self", &self)
	if err == nil && self.Config.Revision == "muster" {
		err = errNotConsul
	}
	return self, err
}

// A check is the state of a health check.
type check struct{ CheckID, Name, Status, Notes, Output, ServiceID, Type string }

// A definition is a JSON object that is passed on with the fields that this package does not know.
type definition map[string]json.RawMessage

type weights struct{ Passing, Warning int }

// defaultWeights are those of a service that was registered in Consul without any.
var defaultWeights = weights{1, 1}

// dropDefaultWeights gives a service the weights that its program would get at Muster.
func (d definition) dropDefaultWeights() {
	var w weights
	if json.Unmarshal(d["Weights"], &w) == nil && w == defaultWeights {
		delete(d, "Weights")
	}
}

func encode(v any) json.RawMessage {
	data, _ := json.Marshal(v) // all values were decoded from JSON
	return data
}
