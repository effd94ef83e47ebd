package recipes

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

// A recipeClient is a worker process and its proxied connection to the members or the agent.
type recipeClient struct {
	spec recipeSpec
	wire *cluster.Proxy
	*harness.Process
}

// startRecipeClients starts the workers. The argument "released" is the path of the worker program
// from the last release. It is empty in a short run. A short run also tests fewer combinations of
// worker style, recipe and connection (direct or through the agent).
func startRecipeClients(
	t *testing.T, c *harness.Cluster, agent *harness.ClientAgent, released string,
) (clients []*recipeClient) {
	t.Helper()
	self := harness.Must[string](t)(os.Executable())
	add := func(binary, kind, style, recipe string, throughAgent bool) {
		spec := recipeSpec{Line: "line/" + recipe, Recipe: recipe, TTL: recipeTTL, Style: style}
		var w *cluster.Proxy
		if throughAgent {
			w = cluster.StartProxy(t, agent.Etcd, agent.HTTP)
			spec.Endpoints, spec.HTTP, kind = w.Endpoints[:1], w.Endpoints[1:], kind+"-agent"
		} else {
			w = cluster.StartProxy(t, c.Endpoints()...)
			spec.Endpoints, spec.HTTP = w.Endpoints, w.Endpoints
		}
		spec.Name = fmt.Sprint(kind, len(clients))
		clients = append(clients, startRecipeClient(t, binary, spec, w))
	}
	for i, rule := range lineRules {
		add(self, "handles", styleHandles, rule.recipe, false)
		add(self, "handles", styleHandles, rule.recipe, false)
		if released != "" {
			add(released, "released", styleHandles, rule.recipe, i%2 == 1)
		}
	}
	for _, use := range []struct {
		style, recipe string
		throughAgent  bool
	}{
		{styleCalls, "lock", false},
		{styleCalls, "election", true},
		{styleHTTP, "lock", true},
		{styleHTTP, "semaphore", false},
	} {
		add(self, use.style, use.style, use.recipe, use.throughAgent)
		if released != "" {
			add(self, use.style, use.style, use.recipe, !use.throughAgent)
		}
	}
	if released != "" {
		add(self, styleHTTP, styleHTTP, "election", false)
	}
	return clients
}

func startRecipeClient(t *testing.T, binary string, spec recipeSpec, w *cluster.Proxy) *recipeClient {
	t.Helper()
	out := program.NewOutput()
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("last output of %s:\n%s", spec.Name, harness.Tail(out.String()))
		}
	})
	env := []string{
		recipeWorkerEnv + "=" + string(harness.Must[[]byte](t)(json.Marshal(spec))),
		"MUSTER_ENDPOINTS=" + strings.Join(spec.Endpoints, ","),
	}
	return &recipeClient{spec, w, harness.Start(t, out, "", env, binary)}
}
