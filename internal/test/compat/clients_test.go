package compat

import (
	"encoding/json"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
)

func TestReleasedPythonNamesStay(t *testing.T) {
	Hold(t, Python, describePython(t, readClient(t, "python/muster.py")), nil)
}

// `make lint-clients` checks that the declarations match muster.mjs.
func TestReleasedNodeNamesStay(t *testing.T) {
	Hold(t, Node, describeTypeScript(t, readClient(t, "node/muster.d.mts")), nil)
}

func TestPythonRecordAllowsOnlyAdditions(t *testing.T) {
	const released = "class C:\n def f(self, a: str, ttl: int = 30) -> str: self.url = a; self._own = a"
	const getter = "pass\n @property\n def url(self): pass"
	checkEdits(t, describePython, released, []edit{
		{"self.url = a", getter + "\n @url.setter\n def url(self, a): pass", false},
		{"self.url = a", getter, true},
		{"30", "30, ca: str = ''", false},
		{"_own", "_other", false},
		{"30", "30, *, ca: str", true},
		{"30", "10", true},
		{"ttl", "ca: str = '', ttl", true},
		{"ttl", "*, ttl", true},
		{"ttl", "life", true},
		{"def", "async def", true},
		{"-> str", "-> int", true},
		{"url", "address", true},
	})
}

func TestNodeRecordAllowsOnlyAdditions(t *testing.T) {
	const released = `export type Options = { ttl?: number; };
		export declare class C {
			url: string;
			g(fields: Record<string, unknown>): void;
			/** A comment; (with punctuation. */
			f<T>(job: (a: string, b: string) => T, { ttl }?: Options): Promise<T>;
		}`
	checkEdits(t, describeTypeScript, released, []edit{
		{"number;", "number; ca?: string;", false},
		{"Options)", "Options, more?: string)", false},
		{"Options)", "{ ttl?: number | undefined; })", false},
		{"job", "work", false},
		{"Record<string, unknown>", "{ check?: boolean; [field: string]: unknown; }", false},
		{"Record<string, unknown>", "{ check?: boolean; }", true},
		{"number;", "number; ca: string;", true},
		{"ttl?", "life?", true},
		{"}?", "}", true},
		{"b: string", "b: number", true},
		{"Promise<T>", "T", true},
		{"url", "address", true},
		{"export declare", "declare", true},
	})
}

// An edit replaces text in a client's source.
type edit struct {
	from, to string
	breaks   bool
}

func checkEdits(t *testing.T, describe func(*testing.T, string) Offer, source string, edits []edit) {
	t.Helper()
	before := describe(t, source)
	for _, e := range edits {
		after := describe(t, strings.Replace(source, e.from, e.to, 1))
		breaks := false
		for name, definition := range before {
			breaks = breaks || after[name] != definition
		}
		if breaks != e.breaks {
			t.Errorf("%q to %q: breaks = %t, want %t\n%v\n%v", e.from, e.to, breaks, e.breaks, before, after)
		}
	}
}

func readClient(t *testing.T, path string) string {
	t.Helper()
	source, err := os.ReadFile("../../../sdk/" + path)
	if err != nil {
		t.Fatal(err)
	}
	return string(source)
}

func describePython(t *testing.T, source string) Offer {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), prereq.Program(t, "python3"), "testdata/describe.py")
	cmd.Stdin, cmd.Stderr = strings.NewReader(source), os.Stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}

	var offer Offer
	if err := json.Unmarshal(out, &offer); err != nil {
		t.Fatal(err)
	}
	return offer
}
