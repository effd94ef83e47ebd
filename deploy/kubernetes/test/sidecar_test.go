package kubernetes

import (
	"os"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/yaml"
)

// `make kubelet-test` runs this pod, but CI cannot.
func TestTheOneDocumentedSidecarWaitsForItsApplicationAndTheCluster(t *testing.T) {
	var pods []string
	for _, page := range []string{"../muster/README.md", "../../../docs/guides/containers.md"} {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, block := range codeBlock.FindAllStringSubmatch(string(text), -1) {
			if strings.Contains(block[1], "kind: Pod") {
				pods = append(pods, block[1])
			}
		}
	}
	if len(pods) != 1 {
		t.Fatalf("got %d pods, want 1", len(pods))
	}

	var pod corev1.Pod
	if err := yaml.UnmarshalStrict([]byte(pods[0]), &pod); err != nil {
		t.Fatal(err)
	}
	if pod.Annotations["muster.check.http"] == "" {
		t.Error("the pod would get traffic before its application listens")
	}
	if probe := pod.Spec.InitContainers[0].ReadinessProbe; probe == nil || probe.HTTPGet.Path != "/registered" {
		t.Error("the pod would be ready before it is registered")
	}
}
