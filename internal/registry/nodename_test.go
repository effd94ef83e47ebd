package registry

import (
	"strings"
	"testing"
)

func TestDefaultNodeName(t *testing.T) {
	const podHosts, nodeHosts = "# Kubernetes-managed hosts file.\n", "# Kubernetes-managed hosts file (host network).\n"
	long := strings.Repeat("a", 62) + "-pod1"
	for _, c := range []struct{ host, api, pod, hosts, want string }{
		{"h1.example.com", "", "", podHosts, "h1"},
		{"h1.example.com", "", "h1.example.com", "", "h1"},
		{"web-0", "set", "web-0", podHosts, "web-0"},
		{"web-1.4-x", "set", "web-1.4-x", "", Label("web-1.4-x")},
		{"web-1.4-x", "set", "", podHosts, Label("web-1.4-x")},
		{long[:62], "set", long, podHosts, Label(long)},
		{"ip-1.ec2.internal", "set", "", nodeHosts, "ip-1"},
		{"ip-1.ec2.internal", "set", "agent-x", nodeHosts, "ip-1"},
		{"web-0.web.shop.svc.cluster.local", "set", "", podHosts, "web-0"},
	} {
		env := map[string]string{"KUBERNETES_SERVICE_HOST": c.api, "POD_NAME": c.pod}
		got := defaultNodeName(c.host, func(name string) string { return env[name] }, func(string) ([]byte, error) { return []byte(c.hosts), nil })
		if got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestARemoteHostGetsTheNodeOfItsSidecar(t *testing.T) {
	for _, c := range []struct{ host, pod, want string }{
		{"", "", ""},
		{"H1.example.com", "", "h1"},
		{"web_1", "", Label("web_1")},
		{"web-1.4-x", "web-1.4-x", Label("web-1.4-x")},
		{"ip-1.ec2.internal", "agent-x", "ip-1"},
	} {
		if got := RemoteNode(c.host, c.pod); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
