package localnode

import (
	"testing"

	"github.com/musterhq/muster/internal/registry"
)

func TestARemoteHostGetsTheNodeOfItsSidecar(t *testing.T) {
	for _, c := range []struct{ host, pod, want string }{
		{"", "", ""},
		{"H1.example.com", "", "h1"},
		{"web_1", "", registry.Label("web_1")},
		{"web-1.4-x", "web-1.4-x", registry.Label("web-1.4-x")},
		{"ip-1.ec2.internal", "agent-x", "ip-1"},
	} {
		if got := OfRemote(c.host, c.pod); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
