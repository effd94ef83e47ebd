package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// The test runs the image as the Compose file specifies, with a separate network and volume for
// each container.
func TestTheComposeFilesMembersAreACluster(t *testing.T) {
	text, err := os.ReadFile("../compose/compose.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var file struct {
		Services map[string]struct {
			Environment map[string]string
			Volumes     []string
		}
	}
	if err := yaml.Unmarshal(text, &file); err != nil || len(file.Services) != 3 {
		t.Fatalf("%v: %+v", err, file)
	}
	root, config := unpackedImage(t)
	var containers strings.Builder
	for i, name := range slices.Sorted(maps.Keys(file.Services)) {
		s := file.Services[name]
		if !slices.Equal(s.Volumes, []string{name + ":/var/lib/muster"}) {
			t.Errorf("%s has the volumes %v", name, s.Volumes)
		}
		environment := slices.Clone(config.Env)
		for variable, value := range s.Environment {
			environment = append(environment, variable+"="+value)
		}
		if err := os.WriteFile(filepath.Join(root, "etc", name+".env"), []byte(strings.Join(environment, "\n")), 0o600); err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(&containers, "container 10.9.0.%d %s; start %[2]s\n", i+1, name)
	}
	runIsolated(t, `
network
`+containers.String()+`
ctl() { chroot "$root" /usr/bin/muster ctl --endpoints 10.9.0.1:2379,10.9.0.2:2379,10.9.0.3:2379 "$@"; }
healthy ctl endpoint health
test "$(ctl put k v)" = OK
test "$(ctl member list | wc -l)" = 3
test -d "$work/m3/data"
`, "root="+root, "user="+config.User, "command="+strings.Join(append(config.Entrypoint, config.Cmd...), " "))
}
