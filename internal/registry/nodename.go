package registry

import (
	"os"
	"strings"
)

// DefaultNode returns the first label of the host name. In a Kubernetes pod that has its own host
// name, it returns the pod's whole name instead. The first label may not be unique there,
// because a pod's name may contain dots and its host name is cut to 63 characters.
func DefaultNode(host string) string { return defaultNodeName(host, os.Getenv, os.ReadFile) }

// defaultNodeName implements DefaultNode. It calls readFile only inside Kubernetes.
func defaultNodeName(host string, getenv func(string) string, readFile func(string) ([]byte, error)) string {
	first, _, _ := strings.Cut(host, ".")
	if getenv("KUBERNETES_SERVICE_HOST") == "" && getenv("POD_NAMESPACE") == "" {
		return first
	}
	pod := getenv("POD_NAME")
	if pod != "" && host == strings.TrimRight(pod[:min(len(pod), MaxLabel)], "-.") && pod != first {
		return Label(pod)
	}
	if pod == "" && host != first && !strings.Contains(host, ".svc.") {
		// This first line shows that the pod has its own host name. The kubelet writes a different
		// line if the pod uses the node's host name.
		if hosts, _ := readFile("/etc/hosts"); strings.HasPrefix(string(hosts), "# Kubernetes-managed hosts file.\n") {
			return Label(host)
		}
	}
	return first
}

// RemoteNode is like [DefaultNode] for another machine, which has sent its host name and, in
// Kubernetes, its pod's name. The result is a valid node name, or "" if host is empty.
func RemoteNode(host, pod string) string {
	env := map[string]string{"POD_NAME": pod, "POD_NAMESPACE": pod}
	getenv := func(name string) string { return env[name] }
	return Label(defaultNodeName(host, getenv, nil))
}
