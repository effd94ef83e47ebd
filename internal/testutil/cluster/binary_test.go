package cluster

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// The test uses a fake Muster module with a dependency that the user's go.mod does not list.
func TestServerIsFoundFromAnotherModule(t *testing.T) {
	goTool, err := exec.LookPath("go")
	if err != nil {
		t.Fatal(err)
	}
	goCache, err := exec.Command(goTool, "env", "GOCACHE").Output()
	if err != nil {
		t.Fatal(err)
	}
	root := t.TempDir()
	for name, text := range map[string]string{
		"user/go.mod":               "module example.com/user\ngo 1.24\nrequire " + module + " v0.0.0\nreplace " + module + " => ../muster\n",
		"muster/go.mod":             "module " + module + "\ngo 1.24\nrequire example.com/dep v0.0.0\nreplace example.com/dep => ../dep\n",
		"muster/cmd/muster/main.go": "package main\nimport \"example.com/dep\"\nfunc main() { print(dep.Name) }\n",
		"dep/go.mod":                "module example.com/dep\ngo 1.24\n",
		"dep/dep.go":                "package dep\nconst Name = \"built\"\n",
		"bin/" + binaryName:         "",
	} {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	t.Chdir(filepath.Join(root, "user"))
	t.Setenv("GOPROXY", "off")
	t.Setenv("GOCACHE", strings.TrimSpace(string(goCache)))
	for _, name := range []string{"XDG_CACHE_HOME", "LocalAppData"} {
		t.Setenv(name, t.TempDir()) // avoid overwriting the binary that other tests have cached
	}
	t.Setenv("PATH", filepath.Join(root, "bin")+string(os.PathListSeparator)+filepath.Dir(goTool))
	if got, want := findServer(t), filepath.Join(root, "bin", binaryName); got != want {
		t.Errorf("got %s; want the installed %s", got, want)
	}
	t.Setenv("PATH", filepath.Dir(goTool))
	if _, err := exec.LookPath(binaryName); err == nil {
		t.Skip("muster is installed next to go")
	}
	if out, err := exec.Command(findServer(t)).CombinedOutput(); string(out) != "built" {
		t.Errorf("got %q, %v; want a build of the required module", out, err)
	}
}
