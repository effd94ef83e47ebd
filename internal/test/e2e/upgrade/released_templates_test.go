package upgrade

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

// This file records and opens the states of templates that release 0.10.0 added to secureArchive.

// The state of large is a patch. The command rejects the output of rejected and of partner, which
// change together, and the agent dies while it judges that of pending. A key of blank is empty.
const templatesConfig = `
endpoints: [` + plainMember + `]
max-stale: 800000h
node: {name: h12, addr: 10.0.0.12}
dns-listen: ""
templates:
  - {dest: large, contents: '{{len (service "large")}}'}
  - {dest: rejected, contents: '{{key "conf/shared"}}', command: [grep, -q, good, rejected]}
  - {dest: partner, contents: '{{key "conf/shared"}}', command: [grep, -q, good, rejected]}
  - {dest: pending, contents: '{{key "conf/pending"}}', command: [sh, judge.sh], timeout: 10m}
  - {dest: blank, contents: '{{key "conf/blank"}}{{key "conf/number"}}'}
`

// templateStem returns how the names of a template's state files begin, if its site is in dir.
func templateStem(dir, dest string) string {
	return fmt.Sprintf("h12/agent/template-%.8x.", sha256.Sum256([]byte(filepath.Join(dir, "h12", dest))))
}

// awaitContent waits until a file contains text.
func (s *secureSite) awaitContent(name, text string) {
	s.Helper()
	harness.Eventually(s.T, name+" has "+text, func() bool {
		content, _ := os.ReadFile(filepath.Join(s.dir, name)) // it may not exist yet
		return strings.Contains(string(content), text)
	})
}

func (s *secureSite) recordTemplates() {
	m := s.plainServer("templates")
	cl := harness.Connect(s.T, plainMember)
	awaitState := func(dest, text string) { s.awaitContent(templateStem(s.dir, dest)+"json", text) }
	for key, value := range map[string]string{"shared": "good", "pending": "good", "blank": "", "number": "1"} {
		harness.Put(s.T, cl, "conf/"+key, value)
	}

	lease := harness.Must[*clientv3.LeaseGrantResponse](s.T)(cl.Grant(s.Context(), 3600)).ID
	register := func(i int) {
		tags := strings.Repeat(`"a-long-tag",`, 63) + `"x"`
		harness.Put(s.T, cl, fmt.Sprint("/muster/v1/inst/default/large/i", i),
			`{"endpoints": [{"addr": "10.0.0.9", "port": 80}], "tags": [`+tags+`]}`, clientv3.WithLease(lease))
	}
	for i := range 40 {
		register(i)
	}

	s.write("h12/agent.yaml", templatesConfig)
	s.write("h12/judge.sh", "grep -q good pending || sleep 600\n")
	h12 := s.agent("h12", "")
	for dest, want := range map[string]string{"large": "40", "rejected": "good", "partner": "good", "pending": "good"} {
		s.awaitContent("h12/"+dest, want)
		awaitState(dest, `"reload_due":false`)
	}
	awaitState("blank", "empty_keys")

	register(40)
	s.awaitContent("h12/large", "41")
	awaitState("large", `"text"`)
	harness.Put(s.T, cl, "conf/shared", "bad")
	awaitState("rejected", `"rejected"`)
	awaitState("partner", `"edits"`)
	harness.Put(s.T, cl, "conf/pending", "bad")
	s.awaitContent("h12/pending", "bad")
	awaitState("pending", `"accepted"`)
	h12.Kill()

	harness.Must[*clientv3.LeaseRevokeResponse](s.T)(cl.Revoke(s.Context(), lease))
	s.write("h12/site", s.dir)
	s.stop(m)
}

// adoptTemplateStates renames the state files, whose names are hashes of absolute paths.
func (s *secureSite) adoptTemplateStates() {
	for _, dest := range []string{"large", "rejected", "partner", "pending", "blank"} {
		old, now := templateStem(s.read("h12/site"), dest), templateStem(s.dir, dest)
		for _, file := range harness.Must[[]string](s.T)(filepath.Glob(filepath.Join(s.dir, old+"*"))) {
			if err := os.Rename(file, strings.Replace(file, old, now, 1)); err != nil {
				s.Fatal(err)
			}
		}
	}
}

func (s *secureSite) openTemplates() {
	s.adoptTemplateStates()
	s.write("h12/judge.sh", "grep -q good pending\n")
	if err := os.Remove(filepath.Join(s.dir, "h12/large")); err != nil {
		s.Fatal(err)
	}
	m := s.plainServer("templates")
	cl := harness.Connect(s.T, plainMember)
	harness.Put(s.T, cl, "conf/number", "2")
	h12 := s.agent("h12", "")

	s.awaitContent("h12/large", "41")     // the instances have expired, so only the state lists them
	s.awaitContent("h12/pending", "good") // only the state has that content
	s.awaitContent("h12/blank", "2")      // a key that had just become empty would hold the file back
	harness.Eventually(s.T, "h12 reports the rejection", func() bool {
		status := s.start("", "agent status --data-dir=h12/agent")
		status.Wait(s.T, harness.WaitTimeout)
		return strings.Count(status.Log(), "the new output was rejected") == 3
	})

	harness.Put(s.T, cl, "conf/shared", "good again")
	s.awaitContent("h12/rejected", "good again")
	s.awaitContent("h12/partner", "good again")
	h12.Kill()
	s.stop(m)
}
