package source

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"strconv"
	"strings"

	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/source/internal/labels"
)

// Pod returns the services described by a pod's muster.* annotations. annotations is the content of
// the file that the Kubernetes downward API writes. The variables POD_NAME, POD_NAMESPACE and
// POD_IP are required, and NODE_NAME is optional.
func Pod(annotations []byte, getenv func(string) string) ([]registrar.ServiceConfig, error) {
	name, namespace := getenv("POD_NAME"), getenv("POD_NAMESPACE")
	ip, err := netip.ParseAddr(getenv("POD_IP"))
	if err != nil || name == "" || namespace == "" {
		return nil, errors.New("POD_NAME, POD_NAMESPACE and POD_IP are needed: set them from metadata.name, metadata.namespace and status.podIP")
	}
	w := labels.Workload{
		// The instance ID starts with the pod's name, which is unique only within the namespace, so
		// add the namespace.
		ID: namespace, Labels: map[string]string{},
		Locate: func(p registrar.Port) (string, registrar.Port, error) { return ip.String(), p, nil },
	}
	for line := range strings.Lines(string(annotations)) {
		if key, quoted, _ := strings.Cut(strings.TrimSpace(line), "="); strings.HasPrefix(key, "muster.") {
			if w.Labels[key], err = strconv.Unquote(quoted); err != nil {
				return nil, fmt.Errorf(`%s: the line is not KEY="VALUE": name the file that the downward API writes`, key)
			}
		}
	}
	if len(w.Labels) == 0 {
		return nil, errors.New("the pod has no muster.* annotations: add muster.name and muster.port")
	}
	services, err := w.Services()
	for i := range services {
		s, meta := &services[i], map[string]string{"k8s_pod": name, "k8s_namespace": namespace}
		if node := getenv("NODE_NAME"); node != "" {
			meta["k8s_node"] = node
		}
		maps.Copy(meta, s.Meta)
		s.Addr, s.Meta = cmp.Or(s.Addr, ip.String()), meta
	}
	return services, err
}
