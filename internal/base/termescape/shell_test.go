package termescape

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
)

func TestAShellReadsBackEveryName(t *testing.T) {
	bash := prereq.Program(t, "bash")
	for _, name := range []string{
		"", "a b", "it's", `"$HOME"`, "a`id`", "shop/*", "~", "{a,b}", "a\n'\\", "\xff",
		"[::1]:2379", "#", "a;b", "队列",
	} {
		word := ShellWord(name)
		got, err := exec.Command(bash, "-c", "printf '<%s>' "+word).Output()
		if string(got) != "<"+name+">" || strings.Contains(word, "`") {
			t.Errorf("%q is printed as %s, and read as %q, %v", name, word, got, err)
		}
	}
}

func TestCommandsKeepNamesApartFromFlags(t *testing.T) {
	for got, want := range map[string]string{
		WithFlags(ShellArgs("a:1,b", "-"), "--yes"): "a:1,b - --yes",
		WithFlags(ShellArgs("a", "-b c"), "--yes"):  "--yes -- a '-b c'",
		Command("get %s", ShellArgs("a")):           "'get a'",
		Command("get %s", ShellArgs("a b")):         "`get 'a b'`",
	} {
		if got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
