package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// A kubelet stands in for the kubelets of all nodes. It runs the first container of each pod that
// has Muster's image, as a process with its own network, root directory and a new address. It also
// provisions volumes as directories, and writes the Services' endpoints to the pods' /etc/hosts.
//
// Whenever a member becomes ready, the kubelet checks that all ready members are of one cluster.
type kubelet struct {
	*cluster
	pods      map[types.UID]*pod
	addresses int
}

type pod struct {
	name, dir, address string
	container          corev1.Container

	process *os.Process // nil unless running
	exited  chan struct{}
	next    time.Time // of the next start, or of SIGKILL
	ready   bool
	cluster string // the ID of the process's cluster, once it has been ready
}

const (
	namespace = "default"
	user      = 65532
	// previousTag selects the program of the last release.
	previousTag = "previous"
)

func startKubelet(c *cluster) *kubelet {
	k := &kubelet{cluster: c, pods: map[types.UID]*pod{}}
	c.run("mkdir dns exec logs pods volumes")
	done := make(chan struct{})
	go func() {
		defer close(done)
		for tick, last := time.Tick(250*time.Millisecond), ""; c.Context().Err() == nil; <-tick {
			err := k.sync(c.Context())
			if err != nil && !apierrors.IsConflict(err) && !apierrors.IsNotFound(err) && err.Error() != last && c.Context().Err() == nil {
				last = err.Error()
				c.Log("kubelet:", err)
			}
		}
	}()
	c.Cleanup(func() {
		<-done
		if c.Failed() {
			out, _ := c.try("kubectl get pods,pvc -o wide; kubectl events --types Warning | tail; " +
				"tail scheduler.log store.log; for log in logs/*; do echo $log; " +
				"grep -v 'health check failed' $log | uniq -s 40 -w 150 | tail -n 12 | cut -c 1-600; done")
			c.Log(out)
		}
	})
	return k
}

func (k *kubelet) sync(ctx context.Context) error {
	pods, err := k.client.CoreV1().Pods(namespace).List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	errs := []error{k.provision(ctx), k.publishNames(ctx)}
	for _, object := range pods.Items {
		if object.Spec.NodeName != "" {
			errs = append(errs, k.syncPod(ctx, &object))
		}
	}
	// A pod that was deleted by force has no time to stop.
	for uid, p := range k.pods {
		if !slices.ContainsFunc(pods.Items, func(o corev1.Pod) bool { return o.UID == uid }) {
			errs = append(errs, k.remove(uid, p))
		}
	}
	return errors.Join(errs...)
}

// provision creates a volume for each new claim.
func (k *kubelet) provision(ctx context.Context) error {
	claims, err := k.client.CoreV1().PersistentVolumeClaims(namespace).List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	for _, claim := range claims.Items {
		if claim.Spec.VolumeName != "" {
			continue
		}
		name := "volume-" + string(claim.UID)
		_, err := k.client.CoreV1().PersistentVolumes().Create(ctx, &corev1.PersistentVolume{
			ObjectMeta: metav1.ObjectMeta{Name: name},
			Spec: corev1.PersistentVolumeSpec{
				AccessModes: claim.Spec.AccessModes, Capacity: claim.Spec.Resources.Requests,
				ClaimRef:               &corev1.ObjectReference{Namespace: namespace, Name: claim.Name, UID: claim.UID},
				PersistentVolumeSource: corev1.PersistentVolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: k.path("volumes", name)}},
			},
		}, metav1.CreateOptions{})
		if err != nil && !apierrors.IsAlreadyExists(err) {
			return err
		}
	}
	return nil
}

// publishNames maps the name of each Service to its ready endpoints, since there is no kube-proxy.
func (k *kubelet) publishNames(ctx context.Context) error {
	list, err := k.client.DiscoveryV1().EndpointSlices(namespace).List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	hosts := "127.0.0.1 localhost\n"
	for _, slice := range list.Items {
		service := slice.Labels[discoveryv1.LabelServiceName] + "." + namespace + ".svc"
		for _, e := range slice.Endpoints {
			if e.Conditions.Ready == nil || !*e.Conditions.Ready {
				continue
			}
			hosts += fmt.Sprintf("%s %s %[2]s.cluster.local\n", e.Addresses[0], service)
			if e.Hostname != nil {
				hosts += fmt.Sprintf("%s %s.%s\n", e.Addresses[0], *e.Hostname, service)
			}
		}
	}
	return replaceFile(k.path("dns/hosts"), []byte(hosts), 0o644)
}

func replaceFile(path string, content []byte, mode os.FileMode) error {
	return errors.Join(os.WriteFile(path+".new", content, mode), os.Chown(path+".new", 0, user), os.Rename(path+".new", path))
}

func (k *kubelet) syncPod(ctx context.Context, object *corev1.Pod) (err error) {
	p := k.pods[object.UID]
	if p == nil && object.DeletionTimestamp == nil {
		if p, err = k.create(object); err != nil {
			return err
		}
	}
	if p != nil && p.process != nil {
		select {
		case <-p.exited:
			p.process, p.ready, p.cluster, p.next = nil, false, "", time.Now().Add(2*time.Second)
		default:
		}
	}
	switch {
	case object.DeletionTimestamp != nil && (p == nil || p.process == nil):
		return k.client.CoreV1().Pods(namespace).Delete(ctx, object.Name, metav1.DeleteOptions{GracePeriodSeconds: new(int64), Preconditions: &metav1.Preconditions{UID: &object.UID}})
	case object.DeletionTimestamp != nil:
		if p.next.IsZero() {
			p.next = object.DeletionTimestamp.Time
			return p.process.Signal(syscall.SIGTERM)
		}
		if time.Now().After(p.next) {
			return p.process.Kill()
		}
		return nil
	}
	err = k.mountVolumes(ctx, object, p)
	if err == nil && p.process == nil && time.Now().After(p.next) {
		err = k.start(ctx, object, p)
	}
	if p.process != nil {
		k.probe(p)
	}
	return errors.Join(err, k.report(ctx, object, p))
}

// sandbox creates the network and the root directory of a pod.
const sandbox = `
ip netns add $address
ip link add v$address type veth peer name eth0 netns $address
ip link set v$address master bridge up
ip -n $address -batch - <<< "address add $address/24 dev eth0
link set eth0 up
link set lo up"
mkdir -p $dir/{usr/bin,etc,run/dns} && touch $dir/usr/bin/muster
mount --bind $program $dir/usr/bin/muster
mount --bind dns $dir/run/dns && ln -s /run/dns/hosts $dir/etc/hosts
`

func (k *kubelet) create(object *corev1.Pod) (*pod, error) {
	k.addresses++
	p := &pod{name: object.Name, dir: k.path("pods", string(object.UID)), address: fmt.Sprint("10.9.0.", k.addresses)}
	p.container = object.Spec.Containers[slices.IndexFunc(object.Spec.Containers, func(c corev1.Container) bool { return strings.Contains(c.Image, "muster:") })]
	program := *muster
	if strings.HasSuffix(p.container.Image, ":"+previousTag) {
		program = *previous
	}
	if out, err := k.try(fmt.Sprintf("address=%s dir=%s program=%s\n%s", p.address, p.dir, program, sandbox)); err != nil {
		return nil, fmt.Errorf("%w: %s", err, out)
	}
	k.pods[object.UID] = p
	return p, nil
}

func (k *kubelet) remove(uid types.UID, p *pod) error {
	if p.process != nil {
		_ = p.process.Kill() // it may have exited
		<-p.exited
	}
	delete(k.pods, uid)
	_, err := k.try(fmt.Sprintf("ip link delete v%s; ip netns delete %[1]s; grep -qs %s exec/%s && rm exec/%[3]s || true", p.address, uid, p.name))
	return err
}

// mountVolumes mounts the volumes that are not mounted yet, and updates those that hold Secrets.
func (k *kubelet) mountVolumes(ctx context.Context, object *corev1.Pod, p *pod) error {
	for _, mount := range p.container.VolumeMounts {
		volume := object.Spec.Volumes[slices.IndexFunc(object.Spec.Volumes, func(v corev1.Volume) bool { return v.Name == mount.Name })]
		target := filepath.Join(p.dir, mount.MountPath)
		if volume.Secret != nil && (p.process == nil || volume.Secret.Optional != nil) {
			if err := k.writeSecret(ctx, volume.Secret, target); err != nil {
				return err
			}
		}
		if _, err := os.Stat(target); err == nil {
			continue
		}
		source := target
		if volume.PersistentVolumeClaim != nil {
			claim, err := k.client.CoreV1().PersistentVolumeClaims(namespace).Get(ctx, volume.PersistentVolumeClaim.ClaimName, metav1.GetOptions{})
			if err != nil {
				return err
			}
			source = k.path("volumes", claim.Spec.VolumeName)
		}
		// This is how fsGroup leaves the root of a volume.
		err := errors.Join(os.MkdirAll(target, 0o755), os.MkdirAll(source, 0o755), os.Chown(source, 0, user), os.Chmod(source, 0o775|os.ModeSetgid))
		if err := errors.Join(err, syscall.Mount(source, target, "", syscall.MS_BIND, "")); err != nil {
			return err
		}
	}
	return nil
}

func (k *kubelet) writeSecret(ctx context.Context, source *corev1.SecretVolumeSource, dir string) error {
	secret, err := k.client.CoreV1().Secrets(namespace).Get(ctx, source.SecretName, metav1.GetOptions{})
	if apierrors.IsNotFound(err) && source.Optional != nil {
		return os.MkdirAll(dir, 0o755)
	}
	if err != nil {
		return err
	}
	if len(secret.Data) == 0 {
		return fmt.Errorf("the Secret %s is still empty", secret.Name)
	}
	err = os.MkdirAll(dir, 0o755)
	for key, value := range secret.Data {
		err = errors.Join(err, replaceFile(filepath.Join(dir, key), value, os.FileMode(*source.DefaultMode)))
	}
	return err
}

// environment returns a container's variables.
func (k *kubelet) environment(ctx context.Context, p *pod) (map[string]string, error) {
	env := map[string]string{"PATH": "/usr/bin", "HOME": "/"}
	for _, from := range p.container.EnvFrom {
		settings, err := k.client.CoreV1().ConfigMaps(namespace).Get(ctx, from.ConfigMapRef.Name, metav1.GetOptions{})
		if err != nil {
			return nil, err
		}
		maps.Copy(env, settings.Data)
	}
	for _, v := range p.container.Env {
		switch {
		case v.ValueFrom == nil:
			env[v.Name] = reference.ReplaceAllStringFunc(v.Value, func(r string) string { return env[strings.Trim(r, "$()")] })
		case v.ValueFrom.SecretKeyRef != nil:
			secret, err := k.client.CoreV1().Secrets(namespace).Get(ctx, v.ValueFrom.SecretKeyRef.Name, metav1.GetOptions{})
			if err != nil {
				return nil, err
			}
			env[v.Name] = string(secret.Data[v.ValueFrom.SecretKeyRef.Key])
		default:
			env[v.Name] = map[string]string{"metadata.name": p.name}[v.ValueFrom.FieldRef.FieldPath]
		}
	}
	return env, nil
}

var reference = regexp.MustCompile(`\$\(\w+\)`)

// start starts the container, through a script that also serves kubectl exec.
func (k *kubelet) start(ctx context.Context, object *corev1.Pod, p *pod) error {
	env, err := k.environment(ctx, p)
	if err != nil {
		return err
	}
	script := fmt.Sprintf("#!/bin/sh\nexec nsenter --net=/run/netns/%s unshare --uts sh -c 'hostname %s && exec \"$@\"' - env -i", p.address, object.Name)
	for name, value := range env {
		script += fmt.Sprintf(" '%s=%s'", name, value)
	}
	script += fmt.Sprintf(" /usr/sbin/chroot --userspec=%d:%[1]d --groups= %s \"$@\"\n", user, p.dir)
	log, err := os.OpenFile(k.path("logs", p.name), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command("sh", append([]string{k.path("exec", p.name), "muster"}, p.container.Args...)...)
	cmd.Stdout, cmd.Stderr = log, log
	if err := replaceFile(cmd.Args[1], []byte(script), 0o755); err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	exited := make(chan struct{})
	p.process, p.exited, p.next = cmd.Process, exited, time.Time{}
	go func() {
		_ = cmd.Wait() // the log has the reason
		close(exited)
	}()
	return nil
}

var clusterID = regexp.MustCompile(`"ClusterID" : (\d+)`)

// probe updates the readiness of a running pod. A process never changes its cluster, so checking it
// here covers every moment.
func (k *kubelet) probe(p *pod) {
	probe := p.container.ReadinessProbe
	if p.ready = probe == nil; p.ready {
		return
	}
	port := p.container.Ports[slices.IndexFunc(p.container.Ports, func(c corev1.ContainerPort) bool { return c.Name == probe.HTTPGet.Port.StrVal })]
	client := http.Client{Timeout: time.Duration(probe.TimeoutSeconds) * time.Second}
	resp, err := client.Get(fmt.Sprintf("http://%s:%d%s", p.address, port.ContainerPort, probe.HTTPGet.Path))
	if err != nil || resp.Body.Close() != nil || resp.StatusCode != http.StatusOK {
		return
	}
	if p.cluster == "" {
		out, _ := k.try("kubectl exec " + p.name + " -- muster ctl --endpoints 127.0.0.1:2379 endpoint status -w fields")
		match := clusterID.FindStringSubmatch(out)
		if match == nil {
			return // the next probe asks again
		}
		p.cluster = match[1]
	}
	p.ready = true
	for _, other := range k.pods {
		if other.ready && other.cluster != "" && other.cluster != p.cluster {
			k.Errorf("%s is ready in the cluster %s, and %s in %s", p.name, p.cluster, other.name, other.cluster)
		}
	}
}

func (k *kubelet) report(ctx context.Context, object *corev1.Pod, p *pod) error {
	ready := corev1.PodCondition{Type: corev1.PodReady, Status: corev1.ConditionFalse}
	if p.ready {
		ready.Status = corev1.ConditionTrue
	}
	if slices.ContainsFunc(object.Status.Conditions, func(c corev1.PodCondition) bool { return c.Type == ready.Type && c.Status == ready.Status }) {
		return nil
	}
	ready.LastTransitionTime = metav1.Now()
	object.Status.Phase, object.Status.Conditions = corev1.PodRunning, []corev1.PodCondition{ready}
	object.Status.PodIP, object.Status.PodIPs = p.address, []corev1.PodIP{{IP: p.address}}
	_, err := k.client.CoreV1().Pods(namespace).UpdateStatus(ctx, object, metav1.UpdateOptions{})
	return err
}
