// Package kubernetes tests the Helm chart. Helm's engine renders it, and the Kubernetes API types
// validate the result. release_test.go runs releases under Kubernetes' own controllers.
package kubernetes

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"helm.sh/helm/v4/pkg/chart/common"
	"helm.sh/helm/v4/pkg/chart/common/util"
	chartv2 "helm.sh/helm/v4/pkg/chart/v2"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/discovery"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/restmapper"
)

var (
	muster = flag.String("muster", "../../../bin/muster", "the program that the pods run")
	api    = flag.String("api", "", "URL of a Kubernetes API server to install in")
	ca     = flag.String("api-ca", "", "file with the authority that has signed its certificate")
	token  = flag.String("api-token", "", "an administrator's token there")
)

// render returns the objects that an installation with these values creates.
func render(values string) ([]runtime.Object, error) { return renderWith(engine.Engine{}, values) }

// renderWith is like render, but uses the given template engine. Under Helm, templates can look up
// objects in the cluster; under Argo CD they cannot.
func renderWith(helm engine.Engine, values string) ([]runtime.Object, error) {
	chart, err := loader.Load("../muster")
	if err != nil {
		return nil, err
	}
	return renderChart(helm, chart, values)
}

func renderChart(helm engine.Engine, chart *chartv2.Chart, values string) ([]runtime.Object, error) {
	given, err := loader.LoadValues(strings.NewReader(values))
	if err != nil {
		return nil, err
	}
	all, err := util.ToRenderValues(chart, given, common.ReleaseOptions{Name: "muster", Namespace: "default", Revision: 1, IsInstall: true}, nil)
	if err != nil {
		return nil, err
	}
	files, err := helm.Render(chart, all)
	if err != nil {
		return nil, err
	}
	decoder := serializer.NewCodecFactory(scheme.Scheme, serializer.EnableStrict).UniversalDeserializer()
	var objects []runtime.Object
	for _, name := range slices.Sorted(maps.Keys(files)) {
		text := files[name]
		if !strings.HasSuffix(name, ".yaml") {
			continue
		}
		for _, document := range regexp.MustCompile(`(?m)^---$`).Split(text, -1) {
			if strings.TrimSpace(document) == "" {
				continue
			}
			object, _, err := decoder.Decode([]byte(document), nil, nil)
			if err != nil {
				return nil, fmt.Errorf("%s: %w\n%s", name, err, document)
			}
			objects = append(objects, object)
		}
	}
	return objects, nil
}

const (
	secured  = `tls: {enabled: true, secret: clients, peerSecret: members}`
	thorough = `{joinTokenSecret: mine, storage: {className: fast, size: 1Gi}, resources: {requests: {memory: 1Gi}}, env: {MUSTER_AUTO_COMPACTION_RETENTION: 1h},
	  podAnnotations: {a: b}, nodeSelector: {disk: flash}, tolerations: [{key: x, operator: Exists}], imagePullSecrets: [{name: pull}], image: {tag: "1.2"}}`
)

func TestChartRendersValidObjects(t *testing.T) {
	for values, want := range map[string]int{
		"":             10,
		"replicas: 1":  9, // no PodDisruptionBudget
		secured:        10,
		"secure: true": 10,
		thorough:       8,
		usual:          10,
	} {
		if objects, err := render(values); err != nil || len(objects) != want {
			t.Errorf("%s: %d objects, want %d; %v", values, len(objects), want, err)
		}
	}
}

func TestTheChartRendersTheSameEachTime(t *testing.T) {
	first, err := render("")
	if err != nil {
		t.Fatal(err)
	}
	if second, err := render(""); err != nil || !reflect.DeepEqual(first, second) {
		t.Errorf("Argo CD would change the installation at every sync: %v\n%v\n%v", err, first, second)
	}
}

func TestEnvReplacesTheChartsSettingsAndLeavesTheOthers(t *testing.T) {
	dir := t.TempDir()
	pods(t, dir, `env: {MUSTER_DNS_LISTEN: "0.0.0.0:5353", MUSTER_QUOTA_BACKEND_BYTES: 4294967296}`)
	env, err := os.ReadFile(filepath.Join(dir, "muster-0.env"))
	for _, once := range []string{"MUSTER_DNS_LISTEN=", "=0.0.0.0:5353", "=4294967296", "MUSTER_DATA_DIR=", "MUSTER_INITIAL_AUTO_COMPACTION_RETENTION=auto"} {
		if strings.Count(string(env), once) != 1 {
			t.Errorf("want %s once: %v\n%s", once, err, env)
		}
	}
}

func TestUnsupportedValuesAreRejected(t *testing.T) {
	for values, want := range map[string]string{
		"replica: 1":           "replica",
		"tls: {enabled: true}": "tls.secret: name a secret",
		"env: {GOGC: '50'}":    "GOGC",

		"secure: true\n" + secured:                                   "set only one",
		"env: {MUSTER_FORCE_NEW_CLUSTER: true}":                      "set recovery.cluster",
		"extraEnv: [{name: ETCD_FORCE_NEW_CLUSTER, value: '1'}]":     "set recovery.cluster",
		"env: {MUSTER_MAX_FEATURE_LEVEL: 4}":                         "feature level 5",
		"env: {MUSTER_INIT: muster-0}":                               "secure=true",
		"recovery: {member: muster-0}":                               "old cluster's ID",
		"recovery: {cluster: ab12, member: muster-3}":                "one of muster-0, muster-1, muster-2;",
		"recovery: {cluster: 1234567890123456789, member: muster-0}": "want string", // it would be rounded
	} {
		if _, err := render(values); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", values, err)
		}
	}
}

// A real API server must accept the objects that Helm sends for each installation and upgrade.
func TestAnAPIServerAcceptsInstallationsAndUpgrades(t *testing.T) {
	if *api == "" {
		t.Skip("requires a Kubernetes API server: run make ecosystem")
	}
	config := &rest.Config{Host: *api, BearerToken: *token, TLSClientConfig: rest.TLSClientConfig{CAFile: *ca}}
	client, err := dynamic.NewForConfig(config)
	if err != nil {
		t.Fatal(err)
	}
	groups, err := restmapper.GetAPIGroupResources(discovery.NewDiscoveryClientForConfigOrDie(config))
	if err != nil {
		t.Fatal(err)
	}
	known := restmapper.NewDiscoveryRESTMapper(groups)
	for i, releases := range [][]string{
		{"replicas: 1", "", `{replicas: 5, image: {tag: "1.2"}, resources: {requests: {memory: 1Gi}}}`, "replicas: 0"},
		{secured, secured + "\nreplicas: 5"},
		{thorough},
		{"", backupToClaim, backupToS3, ""},
		{secured, secured + "\n" + backupToS3, secured},
	} {
		space := &unstructured.Unstructured{Object: map[string]any{"apiVersion": "v1", "kind": "Namespace", "metadata": map[string]any{"name": fmt.Sprint("muster-", i)}}}
		if _, err := client.Resource(corev1.SchemeGroupVersion.WithResource("namespaces")).Create(t.Context(), space, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
		install := func(values string) error {
			objects, err := render(values)
			if err != nil {
				return err
			}
			for _, o := range objects {
				fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(o)
				if err != nil {
					return err
				}
				unstructured.RemoveNestedField(fields, "status")
				object, kind := &unstructured.Unstructured{Object: fields}, o.GetObjectKind().GroupVersionKind()
				mapping, err := known.RESTMapping(kind.GroupKind(), kind.Version)
				if err != nil {
					return err
				}
				if _, err := client.Resource(mapping.Resource).Namespace(space.GetName()).Apply(t.Context(), object.GetName(), object, metav1.ApplyOptions{FieldManager: "helm"}); err != nil {
					return err
				}
			}
			return nil
		}
		tokens := map[string]bool{}
		for _, values := range releases {
			if err := install(values); err != nil {
				t.Errorf("%q: %v", values, err)
			}
			if values != thorough {
				tokens[joinToken(t, config, space.GetName())] = true
			}
		}
		if len(tokens) > 1 {
			t.Error("an upgrade changed the join token")
		}
		// Volumes cannot be resized by an upgrade. The chart's README explains how to do it.
		if err := install("storage: {size: 99Gi}"); !apierrors.IsInvalid(err) {
			t.Errorf("an upgrade that grows the volumes was not rejected as invalid: %v", err)
		}
	}
}

// joinToken waits until Kubernetes has created the join token, and returns it.
func joinToken(t *testing.T, config *rest.Config, namespace string) string {
	t.Helper()
	secrets := kubernetes.NewForConfigOrDie(config).CoreV1().Secrets(namespace)
	for began := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		s, err := secrets.Get(t.Context(), "muster-join-token", metav1.GetOptions{})
		if err != nil || time.Since(began) > 2*time.Minute {
			t.Fatalf("no join token: %v", err)
		}
		if len(s.Data["token"]) > 0 {
			return string(s.Data["token"])
		}
	}
}

func TestAnAPIServerKeepsTheTokenOfAnEarlierChart(t *testing.T) {
	if *api == "" {
		t.Skip("requires a Kubernetes API server: run make ecosystem")
	}
	config := &rest.Config{Host: *api, BearerToken: *token, TLSClientConfig: rest.TLSClientConfig{CAFile: *ca}}
	earlier := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Name: "muster-join"}, Data: map[string][]byte{"token": []byte("known to the members")}}
	if _, err := kubernetes.NewForConfigOrDie(config).CoreV1().Secrets("default").Create(t.Context(), earlier, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	objects, err := renderWith(engine.New(config), "")
	var kept, mounted bool
	for _, o := range objects {
		switch o := o.(type) {
		case *corev1.Secret:
			kept = o.Name == earlier.Name && reflect.DeepEqual(o.Data, earlier.Data)
		case *appsv1.StatefulSet:
			mounted = o.Spec.Template.Spec.Volumes[0].Secret.SecretName == earlier.Name
		}
	}
	if !kept || !mounted {
		t.Errorf("kept: %t, mounted: %t, %v", kept, mounted, err)
	}
}

// pods writes each pod's environment as the kubelet would, and returns the container's command.
func pods(t *testing.T, dir, values string) (command string) {
	t.Helper()
	objects, err := render(values)
	if err != nil {
		t.Fatal(err)
	}
	for _, o := range objects {
		set, ok := o.(*appsv1.StatefulSet)
		if !ok {
			continue
		}
		c := set.Spec.Template.Spec.Containers[0]
		for i := range *set.Spec.Replicas {
			known := map[string]string{}
			var lines []string
			for _, v := range c.Env {
				value := v.Value
				if v.ValueFrom != nil {
					value = fmt.Sprintf("%s-%d", set.Name, i) // the pod's metadata.name
				}
				for name, earlier := range known {
					value = strings.ReplaceAll(value, "$("+name+")", earlier)
				}
				known[v.Name] = value
				lines = append(lines, v.Name+"="+value)
			}
			if err := os.WriteFile(filepath.Join(dir, fmt.Sprintf("%s-%d.env", set.Name, i)), []byte(strings.Join(lines, "\n")), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		command = "/usr/bin/muster " + strings.Join(c.Args, " ")
	}
	return command
}

// The pods are bootstrapped, deleted, wiped, stopped and restarted, scaled up, and upgraded.
func TestPodsSurviveLifecycleEvents(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("creating networks requires root")
	}
	for name, tls := range map[string]string{"plain": "", "TLS": secured} {
		t.Run(name, func(t *testing.T) {
			work := t.TempDir()
			for _, n := range []int{1, 3} {
				dir := filepath.Join(work, fmt.Sprint(n))
				if err := os.Mkdir(dir, 0o755); err != nil {
					t.Fatal(err)
				}
				pods(t, dir, fmt.Sprintf("replicas: %d\n%s", n, tls))
			}
			program, err := filepath.Abs(*muster)
			if err != nil {
				t.Fatal(err)
			}
			cmd := exec.CommandContext(t.Context(), "unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "bash", "-euo", "pipefail", "-c", life)
			cmd.Env = []string{
				"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "work=" + work, "root=" + work + "/root", "user=65532:65532", "tls=" + tls, "muster=" + program,
				"command=" + pods(t, t.TempDir(), tls),
			}
			cmd.WaitDelay = time.Second
			out, err := cmd.CombinedOutput()
			t.Logf("%s", out)
			if err != nil {
				t.Error(err)
			}
		})
	}
}

// podNetwork prepares the files, certificates and networks of three pods.
const podNetwork = `
mkdir -p "$root"/{usr/bin,etc/muster/{join,tls,peer},var/lib/muster,tmp}
cp "$muster" "$root/usr/bin/"
echo 0123456789abcdef0123456789abcdef > "$root/etc/muster/join/token"
scheme=http shown=
if [ -n "$tls" ]; then
  scheme=https shown='--cacert /etc/muster/anne/ca.crt --cert /etc/muster/anne/client.crt --key /etc/muster/anne/client.key'
  (cd "$work" && "$muster" pki init && "$muster" pki issue member muster '*.muster-members.default.svc' 10.9.0.1 10.9.0.2 10.9.0.3 && "$muster" pki issue client anne) > /dev/null
  cp -r "$work/pki/anne" "$root/etc/muster/"
  cd "$work/pki/muster"
  cp server.crt "$root/etc/muster/tls/tls.crt"; cp server.key "$root/etc/muster/tls/tls.key"; cp ca.crt "$root/etc/muster/tls/"
  cp peer.crt "$root/etc/muster/peer/tls.crt"; cp peer.key "$root/etc/muster/peer/tls.key"; cp peer-ca.crt "$root/etc/muster/peer/ca.crt"
  cd - > /dev/null
fi
chown -R "$user" "$root/etc/muster"
. ../../dist/containers.sh
network
for i in 0 1 2; do container "10.9.0.$((i+1))" "muster-$i" "muster-$i.muster-members.default.svc"; done
ready() { healthy curl -fs "http://10.9.0.$(($1+1)):2381/readyz"; }
ctl() { chroot "$root" /usr/bin/muster ctl --endpoints "$scheme://10.9.0.1:2379" $shown "$@"; }
all() { for i in 0 1 2; do "$1" "$i"; done; }
begin() { start "muster-$1"; }
end() { stop "muster-$1"; }
set -x
`

const life = podNetwork + `
cp "$work"/1/*.env "$root/etc/"
begin 0; ready 0
test "$(ctl put k v)" = OK

if [ -z "$tls" ]; then
  : HTTP by the names of the Service, and by no other
  by() { curl -s -o /dev/null -w '%{http_code}' -H "Host: $1:2379" -d '{"key": "aw=="}' http://10.9.0.1:2379/v3/kv/range; }
  test "$(by muster) $(by muster.default.svc.cluster.local) $(by other.example)" = '200 200 421'
fi

: from one to three
cp "$work"/3/*.env "$root/etc/"
begin 1; begin 2; end 0; begin 0
all ready
test "$(ctl member list | wc -l)" = 3

: a pod is deleted
stop muster-1 KILL; begin 1; ready 1

: a volume is lost
stop muster-0 KILL; volume muster-0; begin 0; ready 0
test "$(ctl get k --print-value-only)" = v

: from three to none, and back
all end; all begin; all ready
test "$(ctl get k --print-value-only)" = v

: an upgrade
for i in 2 1 0; do end $i; begin $i; ready $i; done
test "$(ctl get k --print-value-only)" = v
all end

: three from the start
for i in 0 1 2; do volume "muster-$i"; done
all begin; all ready
test "$(ctl member list | wc -l)" = 3
`
