package ecosystem

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
)

// This test runs the unmodified tests of the Kubernetes storage layer. testdata/apiserver replaces
// their embedded etcd server with a Muster member.
func TestKubernetesStoragePassesItsOwnTests(t *testing.T) {
	requireAll(t)
	for _, name := range []string{"storagebackend/factory", "etcd3", "cacher"} {
		t.Run(name, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), "go", "test", "-count=1", "-vet=off", "-timeout=1h", "k8s.io/apiserver/pkg/storage/"+name)
			cmd.Dir, cmd.Env = "testdata/apiserver", append(cmd.Environ(), "MUSTER="+muster)
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
}

// This test runs the Helm chart's own install and upgrade test against a real API server.
func TestKubernetesAcceptsHelmChart(t *testing.T) {
	requireAll(t)
	members := startSecured(t, 1)
	api := startAPI(t, prereq.Installed(t, "kubernetes/bin/kube-apiserver"), members)
	startTokenController(t, api, members)
	cmd := exec.CommandContext(t.Context(), "go", "test", "-count=1", "-run=TestAnAPIServer", ".",
		"-args", "-api="+api.url, "-api-ca="+filepath.Join(members.pki, "ca.crt"), "-api-token=secret")
	cmd.Dir = "../../../deploy/kubernetes/test"
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// startTokenController runs the Kubernetes controller that generates the chart's join token.
func startTokenController(t *testing.T, api *apiServer, members *secured) {
	t.Helper()
	home := t.TempDir()
	config := fmt.Appendf(nil, `apiVersion: v1
kind: Config
current-context: c
contexts: [{name: c, context: {cluster: c, user: u}}]
clusters: [{name: c, cluster: {server: %q, certificate-authority: %q}}]
users: [{name: u, user: {token: secret}}]
`, api.url, filepath.Join(members.pki, "ca.crt"))
	if err := os.WriteFile(filepath.Join(home, "config"), config, 0o600); err != nil {
		t.Fatal(err)
	}
	manager := prereq.Installed(t, "kubernetes/bin/kube-controller-manager")
	launch(t, home, nil, manager, "--kubeconfig=config", "--secure-port=0", "--leader-elect=false",
		"--controllers=serviceaccount-token-controller", "--service-account-private-key-file", filepath.Join(members.pki, "m0/server.key"))
}
