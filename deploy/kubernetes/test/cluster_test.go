package kubernetes

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

var (
	previous = flag.String("previous", "", "the program of the last release")
	tools    = flag.String("tools", "", "directory with helm, kubectl and the Kubernetes servers")
)

// isolatedVariable is set for a test that runs in namespaces of its own.
const isolatedVariable = "MUSTERTEST_ISOLATED"

// isolate reports whether the test runs in its own namespaces. Otherwise it runs the test again in
// new ones, with which all of its processes, mounts and networks end.
func isolate(t *testing.T) bool {
	t.Helper()
	if os.Getenv(isolatedVariable) != "" {
		return true
	}
	if *tools == "" || os.Getuid() != 0 {
		t.Skip("requires Kubernetes and root: run make chart-test")
	}
	t.Parallel()
	runtime.LockOSThread() // Pdeathsig follows the thread
	defer runtime.UnlockOSThread()
	cmd := exec.Command(os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$", "-muster="+*muster, "-previous="+*previous, "-tools="+*tools)
	cmd.Env = append(os.Environ(), isolatedVariable+"="+t.TempDir())
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Run(); err != nil {
		t.Error(err)
	}
	return false
}

// A cluster is a Kubernetes control plane, which stores its data in Muster, and a kubelet stand-in.
type cluster struct {
	*testing.T
	work    string // the shell's directory
	client  *kubernetes.Clientset
	kubelet *kubelet
}

// controlPlane starts Kubernetes in the background. There are two nodes in each of three zones.
const controlPlane = `
mount -t proc proc /proc
. deploy/dist/containers.sh
network
muster pki init && muster pki issue member api 127.0.0.1
echo secret,admin,admin,system:masters > tokens
kubectl config set-cluster c --server https://127.0.0.1:6443 --certificate-authority "$PWD/pki/api/ca.crt"
kubectl config set-credentials u --token secret
kubectl config set-context c --cluster c --user u && kubectl config use-context c
key=pki/api/server.key
# As on GKE, a critical priority class needs a quota.
cat > admission.yaml << END
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
  - name: ResourceQuota
    configuration:
      apiVersion: apiserver.config.k8s.io/v1
      kind: ResourceQuotaConfiguration
      limitedResources:
        - resource: pods
          matchScopes:
            - {scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}
END
muster server --data-dir store --dns-listen= &> store.log &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.9.0.254 --tls-cert-file pki/api/server.crt --tls-private-key-file $key \
  --service-account-issuer https://kubernetes.default.svc --service-account-key-file pki/api/server.crt --service-account-signing-key-file $key \
  --admission-control-config-file admission.yaml \
  --service-cluster-ip-range 10.0.0.0/24 --token-auth-file tokens --authorization-mode RBAC --disable-admission-plugins TaintNodesByCondition &> api.log &
until kubectl get --raw /readyz &> /dev/null; do kill -0 $! || { tail api.log; exit 1; }; sleep 1; done
common=(--kubeconfig "$KUBECONFIG" --secure-port 0 --leader-elect=false)
kube-scheduler "${common[@]}" &> scheduler.log &
kube-controller-manager "${common[@]}" --service-account-private-key-file $key --pvclaimbinder-sync-period 1s --controllers \
  daemonset,resourcequota --controllers \
  statefulset,deployment,replicaset,endpointslice,garbagecollector,serviceaccount,serviceaccount-token,persistentvolume-binder,pvc-protection &> controllers.log &
for node in a1 a2 b1 b2 c1 c2; do
  echo "---
  {apiVersion: v1, kind: Node, metadata: {name: $node, labels: {kubernetes.io/hostname: $node, topology.kubernetes.io/zone: zone-${node:0:1}}},
   status: {allocatable: {cpu: '8', memory: 8Gi, pods: '20'}}}"
done | kubectl create -f -
kubectl label namespace default pod-security.kubernetes.io/enforce=baseline pod-security.kubernetes.io/warn=restricted
`

// kubectlExec is kubectl, except that it runs "exec [-i] POD -- COMMAND" through the stand-in.
const kubectlExec = `#!/bin/bash
[ "$1" = exec ] || exec %s/kubectl "$@"
shift; [ "$1" = -i ] && shift || exec < /dev/null
pod=$1; [[ $pod = deploy/* ]] && pod=${pod#deploy/}-*
exec %s/exec/$pod "${@:3}"
`

func startCluster(t *testing.T) *cluster {
	t.Helper()
	c := &cluster{T: t, work: os.Getenv(isolatedVariable)}
	repository, err := filepath.Abs("../../..")
	c.check(err)
	c.check(syscall.Mount("tmpfs", c.work, "tmpfs", 0, ""))
	c.check(os.Mkdir(c.path("bin"), 0o755))
	c.check(os.Symlink(*muster, c.path("bin/muster")))
	c.check(os.Symlink(filepath.Join(repository, "deploy"), c.path("deploy")))
	c.check(os.Symlink(repository, c.path("repository")))
	c.check(os.WriteFile(c.path("bin/kubectl"), fmt.Appendf(nil, kubectlExec, *tools, c.work), 0o755))
	t.Setenv("PATH", c.path("bin")+":"+*tools+":/usr/sbin:/usr/bin:/sbin:/bin")
	t.Setenv("HOME", c.work)
	t.Setenv("XDG_CONFIG_HOME", "")
	t.Setenv("KUBECONFIG", c.path("kubeconfig"))
	c.run(controlPlane)
	c.client = kubernetes.NewForConfigOrDie(&rest.Config{
		Host: "https://127.0.0.1:6443", BearerToken: "secret", TLSClientConfig: rest.TLSClientConfig{CAFile: c.path("pki/api/ca.crt")}, QPS: -1,
	})
	c.kubelet = startKubelet(c)
	return c
}

func (c *cluster) path(name ...string) string {
	return filepath.Join(append([]string{c.work}, name...)...)
}

func (c *cluster) check(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

// patience bounds each command and each wait.
const patience = 3 * time.Minute

// try runs shell commands, and returns their output.
func (c *cluster) try(script string) (string, error) {
	cmd := exec.Command("timeout", fmt.Sprint(patience.Seconds()), "bash", "-euo", "pipefail", "-c", script)
	cmd.Dir = c.work
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

func (c *cluster) run(script string) string {
	c.Helper()
	out, err := c.try(script)
	if err != nil {
		c.Fatalf("%s\n%v\n%s", script, err, out)
	}
	return out
}

// await repeats shell commands until they succeed and print want.
func (c *cluster) await(script, want string) {
	c.Helper()
	retry, deadline := time.Tick(500*time.Millisecond), time.Now().Add(patience)
	for ; ; <-retry {
		out, err := c.try(script)
		if err == nil && out == want {
			return
		}
		if time.Now().After(deadline) || c.Failed() {
			c.Fatalf("%s\ngot %q (%v), want %q", script, out, err, want)
		}
	}
}

// refused checks that shell commands fail with the given text.
func (c *cluster) refused(script, text string) {
	c.Helper()
	if out, err := c.try(script); err == nil || !strings.Contains(out, text) {
		c.Fatalf("%s\ngot %q (%v), want a failure with %q", script, out, err, text)
	}
}

var codeBlock = regexp.MustCompile("(?s)```\\w+\n(.*?)```")

// readme returns the one code block in the chart's README that contains the given text.
func (c *cluster) readme(text string) string {
	c.Helper()
	return c.block("../muster/README.md", text)
}

// block returns the one code block in a Markdown file that contains the given text.
func (c *cluster) block(file, text string) (block string) {
	c.Helper()
	page, err := os.ReadFile(file)
	c.check(err)
	for _, match := range codeBlock.FindAllStringSubmatch(string(page), -1) {
		if strings.Contains(match[1], text) {
			if block != "" {
				c.Fatalf("several blocks in %s contain %q", file, text)
			}
			block = match[1]
		}
	}
	if block == "" {
		c.Fatalf("no block in %s contains %q", file, text)
	}
	return block
}

// follow runs a code block of the README as it is printed.
func (c *cluster) follow(text string) {
	c.Helper()
	c.run(c.readme(text))
}
