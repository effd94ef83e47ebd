package docs

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

var (
	secureBlock = regexp.MustCompile("(?s)```sh secure\n(.*?)```")
	// neededRole matches a guide's link to the recipe for a role, and the flags of that role.
	neededRole = regexp.MustCompile("\\[a (local )?role]\\(\\.\\./operate/host-groups\\.md#[a-z-]+\\) with `(.*?)`")
)

// nameUser is shell code that names the only user of one of the fixture's hosts.
func nameUser(name string) string { return "echo " + name + ":x:0:0::/:/bin/sh > /etc/passwd" }

// preparation returns the commands with which a guide prepares a secure cluster for its examples.
// If the guide only describes a role, they create it as "guide", for all users or for anne.
func preparation(t *testing.T, page string) (commands string) {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range secureBlock.FindAllSubmatch(text, -1) {
		commands += string(m[1])
	}
	if !regexp.MustCompile(`^(muster ctl [^;&|\n]+\n){0,2}$`).MatchString(commands) {
		t.Fatalf("%s may prepare the cluster with at most two ctl commands, but has:\n%s", page, commands)
	}

	if m := neededRole.FindSubmatch(text); m != nil {
		commands += fmt.Sprintf("muster ctl role add guide %s\n", m[2])
		commands += "muster ctl host-group grant fleet --local-role guide"
		if len(m[1]) == 0 {
			commands += " --unix-user anne"
		}
	}
	return commands
}

// guidesNotRun holds the reason for each guide that TestGuidesWorkOnAUsedCluster leaves out.
var guidesNotRun = map[string]string{
	"guides/containers.md":  "'make host-test' runs it on the fixture, and 'make kubelet-test' its pod",
	"guides/kubernetes.md":  "'make kubelet-test' runs it on a real node",
	"guides/python-node.md": "TestThePythonAndNodeProgramsRunThroughTheAgent runs it on the fixture",
	"guides/go.md":          "TestTheGoProgramsRunInAnotherModule runs it on the fixture",
}

// hasTest reports whether a guide has commands with their output, or a script that runs its other
// examples. A guide that has examples needs either a test or a reason in guidesNotRun.
func hasTest(t *testing.T, page string) bool {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	tested := len(readSteps(t, page))+len(glob(t, "testdata/"+strings.TrimSuffix(page, ".md")+".sh")) > 0
	switch reason, listed := guidesNotRun[page]; {
	case tested && listed:
		t.Errorf("%s has a test, but guidesNotRun says that %s", page, reason)
	case !tested && !listed && strings.Contains(string(text), "```"):
		t.Errorf("%s has examples that nothing runs: see testdata/README.md", page)
	}
	return tested
}

// Each guide runs on h1, in place of that host's agent and services.
func TestGuidesWorkOnAUsedCluster(t *testing.T) {
	slot.Parallel(t)
	for _, page := range glob(t, "guides/*.md") {
		if !hasTest(t, page) {
			continue
		}
		t.Run(filepath.Base(page), func(t *testing.T) {
			slot.Parallel(t)
			if page == "guides/sidecar.md" {
				prereq.Programs(t, "python3")
			}
			if page == "guides/config.md" {
				prereq.Programs(t, "python3", "node")
			}
			cluster.WithProduction(t, func(p *cluster.Production) {
				h1 := p.Host("h1")
				h1.Run("sed -i 's/^services:.*/services: []/' /etc/muster/agent.yaml; muster agent reload --data-dir /var/lib/muster-agent")
				p.Host("laptop").Await(`[ -z "$(muster ctl service list)" ]`)
				h1.Stop()
				h1.Run(nameUser("anne"))

				steps := readSteps(t, page)
				setup := attachHooks(t, page, steps)
				for i, s := range steps {
					if code := s.hooks["insecure"]; code != "" {
						steps[i] = step{command: ":", hooks: map[string]string{"before": code}}
					}
				}
				docs, _ := os.Getwd() // the page was just read from there
				home := h1.Path("home")
				h1.Run(fmt.Sprintf("ln -s %s %s", quote(executable(t)), quote(h1.Path("bin/"+applicationName))))
				// The output shows where a script has failed.
				output, _ := h1.Try(fmt.Sprintf(`set +e; exec 2>&1; ln -s /var/lib/muster-agent agent
					docs=%s page=%s work=%s secure=true preparation=%s
					export MUSTERCTL_PROFILE=%s MUSTER_ENROLL_TOKEN=%s
					%s`, quote(docs), page, quote(home), quote(preparation(t, page)),
					quote(p.Host("laptop").Path("home/.config/muster/profiles/default")), p.Ctl("token", "create", "--for=agent", "--group=fleet", "--uses=2"),
					buildScript(home, setup+"\nprepare", steps)))
				checkOutput(t, steps, output)
				logIfFailed(t, home)
			})
		})
	}
}
