package kubernetes

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/labels"
)

const (
	backupToClaim = `backup: {enabled: true, claim: archive, unencrypted: true, tlsSecret: runner}`
	backupToS3    = `backup: {enabled: true, to: "s3://b/p", recipients: [age1a, age1b], envSecret: keys, filesSecret: files, tlsSecret: runner, serviceAccountName: cloud,
	  env: {MUSTER_BACKUP_METRICS_LISTEN: ":2381", MUSTER_BACKUP_RETAIN: 0, AWS_REGION: eu}, resources: {requests: {memory: 1Gi}}, podAnnotations: {a: b}}`
)

// runner returns the runner's pod and its variables, and checks that nothing selects it as a member.
func runner(t *testing.T, values string) (pod corev1.PodSpec, env []string) {
	t.Helper()
	objects, err := render(values)
	if err != nil {
		t.Fatal(err)
	}
	var template corev1.PodTemplateSpec
	var selectors []labels.Set
	for _, o := range objects {
		switch o := o.(type) {
		case *appsv1.Deployment:
			template = o.Spec.Template
		case *appsv1.StatefulSet:
			selectors = append(selectors, o.Spec.Selector.MatchLabels)
		case *policyv1.PodDisruptionBudget:
			selectors = append(selectors, o.Spec.Selector.MatchLabels)
		case *corev1.Service:
			selectors = append(selectors, o.Spec.Selector)
		}
	}
	if len(template.Spec.Containers) != 1 {
		t.Fatalf("%s: no runner", values)
	}
	for _, s := range selectors {
		if s.AsSelector().Matches(labels.Set(template.Labels)) {
			t.Errorf("the members' selector %v matches the runner", s)
		}
	}
	for _, v := range template.Spec.Containers[0].Env {
		env = append(env, v.Name+"="+v.Value)
	}
	return template.Spec, env
}

func TestBackupValuesReachTheRunner(t *testing.T) {
	pod, env := runner(t, secured+"\nreplicas: 2\n"+backupToS3)
	for _, want := range []string{
		"MUSTER_BACKUP_TO=s3://b/p", "MUSTER_BACKUP_RECIPIENT=age1a,age1b", "MUSTER_BACKUP_METRICS_LISTEN=:2381", "MUSTER_BACKUP_RETAIN=0", "AWS_REGION=eu",
		"MUSTER_BACKUP_ENDPOINTS=https://muster-0.muster-members.default.svc:2379,https://muster-1.muster-members.default.svc:2379",
	} {
		if !slices.Contains(env, want) {
			t.Errorf("no %s in %q", want, env)
		}
	}
	secrets := []string{pod.Containers[0].EnvFrom[0].SecretRef.Name}
	for _, v := range pod.Volumes {
		if v.Secret != nil {
			secrets = append(secrets, v.Secret.SecretName)
		}
	}
	if !slices.Equal(secrets, []string{"keys", "files", "runner"}) || pod.ServiceAccountName != "cloud" {
		t.Errorf("the runner has the secrets %q and the account %q", secrets, pod.ServiceAccountName)
	}
}

func TestUnsafeBackupValuesAreRejected(t *testing.T) {
	for values, want := range map[string]string{
		`backup: {enabled: true, unencrypted: true}`:                                "either backup.to",
		`backup: {enabled: true, unencrypted: true, claim: a, to: "s3://b"}`:        "either backup.to",
		`backup: {enabled: true, unencrypted: true, to: /tmp/lost-with-the-pod}`:    "s3://",
		`backup: {enabled: true, claim: a}`:                                         "either backup.recipients",
		`backup: {enabled: true, claim: a, unencrypted: true, recipients: [age1a]}`: "either backup.recipients",
		`backup: {enabled: true, claim: a, recipients: [AGE-SECRET-KEY-1A]}`:        "private key",
		secured + "\nbackup: {enabled: true, claim: a, unencrypted: true}":          "backup.tlsSecret",
	} {
		if _, err := render(values); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", values, err)
		}
	}
	// An upgrade with --reuse-values from an earlier chart has no such values.
	if _, err := render("backup: null"); err != nil {
		t.Error(err)
	}
}

func TestRunnerPodBacksUpTheMembers(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("creating networks requires root")
	}
	for name, tls := range map[string]string{"plain": "", "TLS": secured} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			work, values := t.TempDir(), "replicas: 1\n"+backupToClaim+"\n"+tls
			pod, env := runner(t, values)
			if err := os.WriteFile(filepath.Join(work, "runner.env"), []byte(strings.Join(env, "\n")), 0o644); err != nil {
				t.Fatal(err)
			}
			var mounts []string
			for _, m := range pod.Containers[0].VolumeMounts {
				mounts = append(mounts, m.MountPath)
			}
			program, err := filepath.Abs(*muster)
			if err != nil {
				t.Fatal(err)
			}
			cmd := exec.CommandContext(t.Context(), "unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "bash", "-euo", "pipefail", "-c", backupLife)
			cmd.Env = []string{
				"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "work=" + work, "root=" + work + "/root", "user=65532:65532", "tls=" + tls, "muster=" + program,
				"command=" + pods(t, work, values), "runner=/usr/bin/muster " + strings.Join(pod.Containers[0].Args, " "),
				"mounts=" + strings.Join(mounts, " "), "probe=" + pod.Containers[0].LivenessProbe.HTTPGet.Path,
			}
			cmd.WaitDelay = time.Second
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
}

// The runner may write only to the pod's volumes, because root owns everything else.
const backupLife = podNetwork + `
cp "$work"/*.env "$root/etc/"
for dir in $mounts; do install -d -o "${user%:*}" "$root$dir"; done
if [ -n "$tls" ]; then
  (cd "$root/etc/muster" && cp -p anne/ca.crt client/ && cp -p anne/client.crt client/tls.crt && cp -p anne/client.key client/tls.key)
fi
container 10.9.0.9 runner
begin 0; ready 0
test "$(ctl put k v)" = OK
command=$runner start runner
healthy curl -fs "http://10.9.0.9:2381$probe"
healthy compgen -G "$root/backups/verified/*.ok"
stop runner
`
