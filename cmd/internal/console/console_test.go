package console

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func serve(mode Mode, q *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	Handler(mode, "").ServeHTTP(w, q)
	return w
}

func TestBundleIsUpToDateAndWithinSizeBudget(t *testing.T) {
	if testing.Short() {
		t.Skip("compiles the bundler")
	}
	// Read the sources, so that `go test` reruns this test when they change instead of using a
	// cached result.
	if err := os.CopyFS(t.TempDir(), os.DirFS("ui/src")); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if out, err := exec.CommandContext(t.Context(), "go", "-C", "ui", "run", ".", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	built, err := os.ReadDir(dir)
	if err != nil || len(built) == 0 {
		t.Fatalf("nothing was built: %v", err)
	}
	if embedded, err := dist.ReadDir("dist"); err != nil || len(embedded) != len(built) {
		t.Fatalf("dist has %d files, want %d: run go generate ./cmd/internal/console (%v)",
			len(embedded), len(built), err)
	}
	total := 0
	for _, f := range built {
		want, err := os.ReadFile(filepath.Join(dir, f.Name()))
		if err != nil {
			t.Fatal(err)
		}
		q := httptest.NewRequest(http.MethodGet, Path+strings.TrimSuffix(f.Name(), "index.html"), nil)
		if !bytes.Equal(serve(Auto, q).Body.Bytes(), want) {
			t.Fatalf("dist/%s is out of date: run go generate ./cmd/internal/console", f.Name())
		}
		q.Header.Set("Accept-Encoding", "br, gzip")
		body := serve(Auto, q).Body
		// A browser test checks that the first page loads no chunk.
		if !strings.HasPrefix(f.Name(), chunkPrefix) {
			total += body.Len()
		}
		z, err := gzip.NewReader(body)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(z); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s differs when it is compressed: %v", f.Name(), err)
		}
	}
	t.Logf("%d bytes gzipped", total)
	if total > 150_000 {
		t.Error("the gzipped first page exceeds its budget of 150,000 bytes")
	}
}

func TestResponsesHaveContentTypeAndSecurityHeaders(t *testing.T) {
	for _, c := range []struct {
		mode         Mode
		method, name string
		status       int
		contentType  string
	}{
		{Auto, "GET", "", 200, "text/html"},
		{Auto, "GET", "console.js", 200, "text/javascript"},
		{Auto, "HEAD", "console.css", 200, "text/css"},
		{Auto, "GET", "settings.json", 200, "application/json"},
		{Auto, "GET", "nothing", 404, "text/plain"},
		{Auto, "GET", "chunk-editor-OLDER000.js", 404, "text/plain"},
		{Auto, "POST", "", 405, "text/plain"},
		{Off, "GET", "", 404, "text/plain"},
		{Off, "GET", "console.js", 404, "text/plain"},
	} {
		w := serve(c.mode, httptest.NewRequest(c.method, Path+c.name, nil))
		if got := w.Header().Get("Content-Type"); w.Code != c.status || !strings.HasPrefix(got, c.contentType) {
			t.Errorf("%v: got %d, %s", c, w.Code, got)
		}
		for name, want := range map[string]string{
			"Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; " +
				"base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
			"X-Content-Type-Options": "nosniff", "Referrer-Policy": "no-referrer", "Cache-Control": "no-store", "Set-Cookie": "",
		} {
			if got := w.Header().Get(name); got != want {
				t.Errorf("%v: %s is %q, want %q", c, name, got, want)
			}
		}
	}
}

func TestTheEditorIsAChunkThatBrowsersMayCache(t *testing.T) {
	script := serve(Auto, httptest.NewRequest(http.MethodGet, Path+"console.js", nil)).Body.String()
	// The path is relative, so that it works behind a proxy that adds a path prefix.
	found := regexp.MustCompile(`import\("\./(chunk-editor-\w{8}\.js)"\)`).FindStringSubmatch(script)
	if found == nil {
		t.Fatal("console.js does not load the editor on demand")
	}
	q := httptest.NewRequest(http.MethodGet, Path+found[1], nil)
	w := serve(Auto, q)
	if h := w.Header(); w.Code != http.StatusOK || !strings.HasPrefix(h.Get("Content-Type"), "text/javascript") ||
		h.Get("Cache-Control") != "max-age=31536000, immutable" {
		t.Errorf("got %d, %v", w.Code, h)
	}
	if w := serve(Off, q); w.Code != http.StatusNotFound || w.Header().Get("Cache-Control") != "no-store" {
		t.Errorf("with the console disabled: got %d, %v", w.Code, w.Header())
	}
}

func TestOnlyALocalBrowserLearnsTheProgram(t *testing.T) {
	for from, want := range map[string]string{
		"127.0.0.1:5000": `{"mode":"auto","local":true,"program":"/src/bin/muster"}`,
		"192.0.2.9:5000": `{"mode":"auto","local":false}`,
	} {
		q := httptest.NewRequest(http.MethodGet, Path+"settings.json", nil)
		q.RemoteAddr, q.Host = from, "localhost:2379"
		w := httptest.NewRecorder()
		Handler(Auto, "/src/bin/muster").ServeHTTP(w, q)

		if got := strings.TrimSpace(w.Body.String()); got != want {
			t.Errorf("from %s: got %s, want %s", from, got, want)
		}
	}
}

func TestOnlyABrowserOnTheMembersHostIsLocal(t *testing.T) {
	for _, c := range []struct {
		from, host, header string
		local              bool
	}{
		{"127.0.0.1:5000", "localhost:2379", "Accept", true},
		{"[::1]:5000", "[::1]:2379", "Accept", true},
		{"192.0.2.9:5000", "localhost:2379", "Accept", false},
		{"127.0.0.1:5000", "muster.example", "Accept", false},
		{"127.0.0.1:5000", "127.0.0.1:2379", "X-Forwarded-For", false},
		{"127.0.0.1:5000", "127.0.0.1:2379", "Forwarded", false},
		{"@", "localhost", "Accept", false},
	} {
		q := httptest.NewRequest(http.MethodGet, Path+"settings.json", nil)
		q.RemoteAddr, q.Host = c.from, c.host
		q.Header.Set(c.header, "x")
		if got := serve(Auto, q).Body.String(); got != fmt.Sprintf(`{"mode":"auto","local":%t}`+"\n", c.local) {
			t.Errorf("%v: got %s", c, got)
		}
	}
}
