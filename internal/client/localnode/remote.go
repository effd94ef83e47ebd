package localnode

import (
	"github.com/musterhq/muster/internal/registry"
)

// OfRemote is like [Default] for another machine, which has sent its host name and, in Kubernetes,
// its pod's name. The result is a valid node name, or "" if host is empty.
func OfRemote(host, pod string) string {
	env := map[string]string{"POD_NAME": pod, "POD_NAMESPACE": pod}
	getenv := func(name string) string { return env[name] }
	return registry.Label(defaultNodeName(host, getenv, nil))
}
