package kubernetes

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

const (
	upgrade    = "helm upgrade muster deploy/kubernetes/muster --reuse-values "
	shortPause = " --set minReadySeconds=10" // a pod caches /etc/hosts for only five seconds
	ctl        = "kubectl exec muster-0 -- muster ctl "
	members    = " --selector app.kubernetes.io/name=muster "
	podUIDs    = "kubectl get pod muster-0 muster-1 muster-2 -o jsonpath='{.items[*].metadata.uid}'"
	readiness  = "kubectl get pod" + members + `-o jsonpath='{.items[*].status.conditions[?(@.type=="Ready")].status}'`
)

func (c *cluster) step(what string) {
	c.Helper()
	if c.Failed() {
		c.FailNow()
	}
	c.Log(time.Now().Format(time.TimeOnly), what)
}

// serves waits until n voting members are ready, and checks that each has the given greeting.
func (c *cluster) serves(n int, greeting string) {
	c.Helper()
	c.awaitDeletions()
	c.run("kubectl rollout status statefulset/muster")
	c.await(readiness, strings.TrimSpace(strings.Repeat("True ", n)))
	c.await(ctl+"member list | cut -d, -f2,6 | uniq -c | xargs", fmt.Sprint(n, " started, false"))
	for i := range n {
		c.await(fmt.Sprintf("kubectl exec muster-%d -- muster ctl --endpoints 127.0.0.1:2379 get greeting --print-value-only", i), greeting)
	}
}

// loseVolumes deletes the claims and pods with the given numbers at once.
func (c *cluster) loseVolumes(numbers string) {
	c.Helper()
	c.delete(fmt.Sprintf("pvc/data-muster-{%s} pod/muster-{%[1]s}", numbers))
}

// delete does not let kubectl wait, which may mistake a new object for the one that it deleted.
func (c *cluster) delete(objects string) {
	c.Helper()
	c.run("kubectl delete --wait=false " + objects)
	c.awaitDeletions()
}

func (c *cluster) awaitDeletions() {
	c.Helper()
	c.await("kubectl get pod,pvc -o jsonpath='{.items[*].metadata.deletionTimestamp}'", "")
}

// awaitLog waits until the current process of a pod has logged the given text.
func (c *cluster) awaitLog(pod, text string) {
	c.Helper()
	c.await(fmt.Sprintf("grep -qF %q logs/%s", text, pod), "")
}

// clearLogs makes awaitLog ignore what has been logged so far.
func (c *cluster) clearLogs() { c.run("truncate -s 0 logs/*") }

// resolves waits until the DNS Service leads to muster-2, and that pod has an address for web.
func (c *cluster) resolves(want string) {
	c.Helper()
	c.await(`grep -q "^`+addressOf("muster-2")+` muster-dns\." dns/hosts
	  dig +short +tries=1 +time=1 -p 8600 @`+addressOf("muster-2")+" web.svc.muster.internal", want)
}

// addressOf returns a shell expression for a pod's address.
func addressOf(pod string) string {
	return "$(kubectl get pod " + pod + " -o jsonpath='{.status.podIP}')"
}

// lastChart unpacks the last release's chart, and returns its directory.
func (c *cluster) lastChart() string {
	c.Helper()
	c.run(`mkdir last && git -c safe.directory='*' -C repository archive "$(cat repository/.ci/last-release)" \
	  deploy/kubernetes/muster | tar -x -C last`)
	return "last/deploy/kubernetes/muster"
}

// A release without TLS comes from the last release's chart, and goes through all changes.
func TestReleaseOfTheLastChart(t *testing.T) {
	if !isolate(t) {
		return
	}
	c := startCluster(t)
	c.step("install the last release")
	c.run("helm install muster " + c.lastChart() + " --set image.tag=" + previousTag)
	c.run("kubectl rollout status statefulset/muster")
	c.run(ctl + "put greeting hello")
	c.serves(3, "hello")

	c.step("upgrade with a held level, and roll back")
	c.run(strings.TrimSpace(c.readme("MUSTER_MAX_FEATURE_LEVEL")) + shortPause)
	c.serves(3, "hello")
	c.run(ctl + "put greeting held && helm rollback muster")
	c.serves(3, "held")

	c.step("upgrade the chart, and then the image")
	c.run(upgrade + shortPause)
	c.serves(3, "held")
	c.run(upgrade + "--set image.tag=new")
	c.serves(3, "held")
	c.run("curl -sf -X PUT " + addressOf("muster-0") + `:2379/v1/services/web/instances/a -d '{"endpoints": [{"addr": "10.1.1.1", "port": 80}], "ttl": "1h"}'`)

	c.step("refuse what cannot work")
	before := c.run(podUIDs)
	c.run(`kubectl create secret generic mine --from-literal=token=0123456789abcdef
	  kubectl get secret muster-join-token -o jsonpath='{.data.token}' | base64 -d | kubectl create secret generic copy --from-file=token=/dev/stdin`)
	c.run(upgrade + "--set joinTokenSecret=copy --dry-run=server")
	for values, text := range map[string]string{
		"secure=true": "from plain to secure",
		"tls.enabled=true,tls.secret=a,tls.peerSecret=b": "from plain to tls",
		"replicas=1":             "member remove",
		"storage.size=9Gi":       "resize the claims",
		"storage.className=fast": "keep that value",
		"fullnameOverride=other": "empty cluster",
		"joinTokenSecret=mine":   "copy the token",
	} {
		c.refused(upgrade+"--set "+values, text)
	}
	c.refused("helm template muster deploy/kubernetes/muster --set tls.enabled=true,tls.secret=a,tls.peerSecret=b | kubectl apply --dry-run=server -f -", `"muster-secure-and-tls-cannot-change" is invalid`)
	c.run(upgrade + "--set storage.size=8192Mi")

	c.step("scale up with kubectl and with Helm, and down")
	c.run("kubectl scale statefulset muster --replicas=4")
	c.serves(4, "held")
	c.run(upgrade + "--set replicas=5 --force-conflicts")
	c.serves(5, "held")
	c.follow("member remove")
	c.serves(3, "held")
	c.await(podUIDs, before)

	c.step("lose one volume")
	c.follow("pvc/data-muster-0")
	c.serves(3, "held")

	c.step("lose two volumes")
	c.clearLogs()
	c.loseVolumes("0,1")
	c.awaitLog("muster-0", "looking for the cluster")
	c.await(readiness, "False False False")
	c.delete("pod muster-2")
	c.resolves("10.1.1.1")
	c.await(readiness, "False False False")
	c.await("kubectl get statefulset muster -o jsonpath='{.status.readyReplicas}'", "")
	c.refused(upgrade+"--set replicas=2", "would start an empty cluster")
	c.follow("recovery.member=muster-2")
	c.serves(3, "held")

	c.step("leave the recovery in place, and lose the survivor's volume")
	c.run(ctl + "put greeting recovered")
	c.delete("pvc/data-muster-2 pod/muster-2")
	c.serves(3, "recovered")

	c.step("restore, and roll back to the recovery")
	c.run("muster ctl --endpoints " + addressOf("muster-1") + ":2379 snapshot save backup.db")
	c.run(ctl + "put greeting mistake")
	adapt := strings.NewReplacer("https://", "http://", "/restored", "/second-attempt").Replace
	c.run(adapt(c.readme("snapshot restore -")))
	order, restart, _ := strings.Cut(adapt(c.readme("recovery.from=/var")), "kubectl delete")
	c.run(order)
	c.clearLogs()
	c.delete("pod muster-0")
	c.awaitLog("muster-0", "all members must start with --recover-cluster")
	c.await(readiness, "False True True")
	c.run("kubectl delete" + restart)
	c.serves(3, "recovered")
	c.run(ctl + "put greeting restored && helm rollback muster")
	c.delete("pod" + members)
	c.serves(3, "restored")

	c.step("stop, and start")
	c.run(upgrade + "--set replicas=0,recovery.cluster=,recovery.member=")
	c.await(readiness, "")
	c.refused(upgrade+"--set replicas=1", "no quorum of the stopped members")
	c.run(upgrade + "--set replicas=3,fullnameOverride=muster,nameOverride=other") // the selector must stay
	c.serves(3, "restored")
	c.await("kubectl get configmap muster-volumes -o jsonpath='{.data.replicas}'", "3")

	c.step("resize")
	c.run("kubectl delete statefulset muster --cascade=orphan && " + upgrade + "--set storage.size=16Gi")
	c.serves(3, "restored")

	c.step("upgrade two instances in one release")
	c.run(`mkdir -p shop/charts && cp -r deploy/kubernetes/muster/ shop/charts/
	  echo '{apiVersion: v2, name: shop, version: 1.0.0, dependencies: [{name: muster, version: "*", alias: store}, {name: muster, version: "*", alias: store-2}]}' > shop/Chart.yaml
	  helm install shop ./shop --set store.nameOverride=one,store-2.nameOverride=two,store.replicas=0,store-2.replicas=0
	  helm upgrade shop ./shop --reuse-values`)
	c.refused("helm upgrade shop ./shop --reuse-values --set store-2.nameOverride=three", "renaming shop-two")

	c.step("keep TLS when installing over its claims")
	c.run(`helm install tls deploy/kubernetes/muster --set tls.enabled=true,tls.secret=a,tls.peerSecret=b,replicas=1`)
	c.await("kubectl get pvc data-tls-muster-0 -o jsonpath='{.kind}'", "PersistentVolumeClaim")
	c.refused("helm uninstall tls && helm install tls deploy/kubernetes/muster", "data of a tls release")
	c.refused("helm install tls deploy/kubernetes/muster --set replicas=0", "data of a tls release")
}

// enrollingPod uses the README's token. The documented sidecar needs a real kubelet.
const enrollingPod = `
apiVersion: v1
kind: Pod
metadata: {name: web-0}
spec:
  enableServiceLinks: false
  containers:
    - {name: web, image: nginx}
    - name: registrar
      image: REGISTRY/muster:VERSION
      args: [registrar, run, --name=web, --port=80, --data-dir=/var/lib/muster/identity]
      env:
        - {name: MUSTER_ENROLL_TOKEN, valueFrom: {secretKeyRef: {name: muster-pods, key: token}}}
      volumeMounts: [{name: identity, mountPath: /var/lib/muster}]
  volumes: [{name: identity, emptyDir: {}}]
`

// A secure release follows the README from the installation to the loss of all volumes.
func TestSecureRelease(t *testing.T) {
	if !isolate(t) {
		return
	}
	c := startCluster(t)
	c.step("install")
	c.follow("helm install")
	c.serves(3, "hello")
	c.await("kubectl get pod"+members+"-o jsonpath='{.items[*].spec.nodeName}' | xargs -n 1 | cut -c 1 | sort | xargs", "a b c")
	c.refused("kubectl exec muster-0 -- muster ctl --profile none --endpoints https://127.0.0.1:2379 --insecure-skip-tls-verify get greeting", "user name")
	c.refused(upgrade+"--set secure=false", "from secure to plain")
	c.follow("pki export")

	c.step("enroll a pod, and recreate it after a deletion and after a crash")
	c.follow("--ephemeral")
	create := "kubectl create -f - << EOF\n" + enrollingPod + "EOF"
	resolves := func() {
		t.Helper()
		c.await("kubectl get pod web-0 -o jsonpath='{.status.phase}'", "Running")
		c.resolves(c.run("echo " + addressOf("web-0")))
	}
	c.run(create)
	resolves()
	c.run("kubectl delete pod web-0\n" + create)
	resolves()
	c.run("kubectl delete pod web-0 --force\n" + create) // its name is free after a minute and a half

	c.step("back up")
	c.run(`kubectl create -f - <<< '{"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "archive"},
	  "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}'`)
	c.run(upgrade + "--set backup.enabled=true,backup.claim=archive,backup.unencrypted=true,backup.env.MUSTER_BACKUP_INTERVAL=1s")
	c.follow("muster-backup-token")
	archived := func(greeting string) {
		t.Helper()
		c.run(ctl + "put greeting " + greeting)
		c.await("{ "+c.readme("--snapshot -")+"} 2> /dev/null; grep -qa "+greeting+" backup.db", "")
	}
	archived("archived")

	c.step("scale up and down, and lose the first member's volume")
	c.follow("replicas=5")
	c.serves(5, "archived")
	c.follow("member remove")
	c.follow("pvc/data-muster-0")
	c.serves(3, "archived")
	c.await(ctl+"identity list | grep -o 'muster-[0-9], active' | cut -d, -f1 | sort | xargs", "muster-0 muster-0 muster-1 muster-1 muster-2 muster-2")
	resolves()

	c.step("lose two volumes")
	c.clearLogs()
	c.loseVolumes("0,1")
	c.awaitLog("muster-0", "looking for the cluster")
	c.await(readiness, "False False False")
	c.delete("pod muster-2")
	resolves()
	c.follow("recovery.member=muster-2")
	c.serves(3, "archived")
	c.follow("pki address")
	c.delete("pod --selector app.kubernetes.io/name=muster-backup")
	archived("recovered")
	resolves()

	c.step("lose two volumes again, and restore the backup beside the survivor's data")
	c.clearLogs()
	c.loseVolumes("0,1")
	c.awaitLog("muster-0", "looking for the cluster")
	shown := c.run(c.readme("backup status"))
	if !strings.Contains(shown, "to revision") || !strings.Contains(shown, `"Revision"`) {
		t.Errorf("the two revisions are not shown:\n%s", shown)
	}
	c.follow("--snapshot -")
	for _, block := range []string{"snapshot restore -", "recovery.from=/var"} {
		c.run(strings.ReplaceAll(c.readme(block), "muster-0", "muster-2"))
	}
	c.serves(3, "recovered")
	c.follow("pki address")
	archived("survived")
	resolves()

	c.step("rotate the CAs")
	c.run(ctl + "pki rotate")
	c.run("rm age.key")
	c.follow("pki export")
	archived("rotated")

	c.step("lose all volumes, and restore the backup")
	c.loseVolumes("0,1,2")
	c.serves(3, "")
	c.follow("--snapshot -")
	c.follow("snapshot restore -")
	c.follow("pki import")
	c.follow("recovery.from=/var")
	c.serves(3, "rotated")
	archived("restored")
	resolves()

	c.step("uninstall, and refuse other values for the same claims")
	c.run("helm uninstall muster")
	c.refused("helm install muster deploy/kubernetes/muster", "data of a secure release")
	c.refused("helm install muster deploy/kubernetes/muster --set secure=true,replicas=1", "no quorum of the stopped members")
}
