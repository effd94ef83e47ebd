package harness

import (
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/discovery/httpapi"
	"github.com/musterhq/muster/internal/testutil/program"
)

// RegistryAPI is the base URL of the registry's HTTP API. Its methods use plain HTTP, without the SDK.
type RegistryAPI string

// RegistryOf returns the registry's HTTP API at m.
func RegistryOf(m *Member) RegistryAPI { return RegistryAPI("http://" + m.Client) }

// Do sends a request and returns the response's status code and body.
func (a RegistryAPI) Do(t *testing.T, method, path, body string) (int, string) {
	t.Helper()
	q, err := http.NewRequestWithContext(Within(t, WaitTimeout), method, string(a)+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		return 0, err.Error()
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	if err != nil {
		t.Fatal(err)
	}
	return r.StatusCode, string(b)
}

// Want sends a request and checks that the response has the status code and contains all texts.
func (a RegistryAPI) Want(t *testing.T, code int, method, path, body string, texts ...string) string {
	t.Helper()
	got, answer := a.Do(t, method, path, body)
	missing := slices.ContainsFunc(texts, func(s string) bool { return !strings.Contains(answer, s) })
	if got != code || missing {
		t.Fatalf("%s %s %s: %d %s\n\twant %d …%s…", method, path, body, got, answer, code, strings.Join(texts, "…"))
	}
	return answer
}

// Register registers an instance at the path name below /v1/services, and returns its grant.
func (a RegistryAPI) Register(t *testing.T, name, registration string) httpapi.Grant {
	t.Helper()
	var g httpapi.Grant
	if err := json.Unmarshal([]byte(a.Want(t, 200, "PUT", "/v1/services/"+name, registration)), &g); err != nil {
		t.Fatal(err)
	}
	return g
}

// StartSidecar starts a registrar for a service.
func StartSidecar(t *testing.T, c *Cluster, name string, args ...string) *Process {
	t.Helper()
	return Start(t, program.NewOutput(), t.TempDir(), nil, Muster, append([]string{
		"registrar", "run", "--name=" + name, "--id=" + name + "-1", "--addr=127.0.0.1", "--ttl=" + SidecarTTL.String(),
		"--endpoints=" + strings.Join(c.Endpoints(), ","), "--drain-delay=200ms",
	}, args...)...)
}
