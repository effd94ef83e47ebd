package console

import (
	"bytes"
	"compress/gzip"
	"embed"
	"io/fs"
	"net/http"
	"path"
	"strconv"
	"strings"
	"sync"

	"github.com/musterhq/muster/internal/base/httpx"
)

// Path is where the console is served on the client port.
const Path = "/console/"

// Disabled is the error text of a member that serves no console.
const Disabled = "the web console is disabled on this member: see --console and --enable-grpc-gateway"

// ProgramVariable names the environment variable in which the demo gives its members the program
// for [Handler]. It is not a setting, so it lacks their prefix.
const ProgramVariable = "_MUSTER_DEMO_PROGRAM"

// policy is the Content-Security-Policy. The page may only load its own files and send requests to
// the member that served it.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

//go:embed dist
var dist embed.FS

// contentTypes is used instead of the mime package, whose results depend on the host's settings.
var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".svg":  "image/svg+xml",
	".txt":  "text/plain; charset=utf-8",
}

// chunkPrefix starts the names of the scripts that the page loads on demand. Such a name includes
// a hash of the contents. Browsers may therefore cache a chunk forever, and a page that was opened
// before an upgrade gets either the chunk that it was built with or a 404.
const chunkPrefix = "chunk-"

// settings is the body of settings.json, which the page loads first.
type settings struct {
	Mode    Mode   `json:"mode"`
	Local   bool   `json:"local"`
	Program string `json:"program,omitempty"`
}

// Handler returns a handler that serves the console's files under [Path]. If program is not empty,
// it replaces "muster" in the commands that the console suggests to a browser on the member's host.
func Handler(mode Mode, program string) http.Handler {
	mux := http.NewServeMux()
	files, _ := fs.ReadDir(dist, "dist") // the directory is embedded, so it exists
	for _, f := range files {
		pattern := f.Name()
		if pattern == "index.html" {
			pattern = "{$}"
		}
		mux.Handle("GET "+Path+pattern, serveFile(f.Name()))
	}

	mux.HandleFunc("GET "+Path+"settings.json", func(w http.ResponseWriter, q *http.Request) {
		s := settings{Mode: mode, Local: isLocal(q)}
		if s.Local {
			s.Program = program
		}
		httpx.WriteJSON(w, http.StatusOK, s)
	})

	return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", policy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cache-Control", "no-store")
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		if mode == Off {
			http.Error(w, Disabled, http.StatusNotFound)
			return
		}
		mux.ServeHTTP(w, q)
	})
}

// serveFile returns a handler for an embedded file. It reads and compresses the file on first use,
// so an unused console costs nothing.
func serveFile(name string) http.HandlerFunc {
	content := sync.OnceValue(func() []byte {
		data, _ := dist.ReadFile("dist/" + name) // the name comes from the embedded directory
		return data
	})
	compressed := sync.OnceValue(func() []byte {
		var b bytes.Buffer
		z := gzip.NewWriter(&b)
		_, _ = z.Write(content()) // a bytes.Buffer doesn't fail
		_ = z.Close()
		return b.Bytes()
	})
	return func(w http.ResponseWriter, q *http.Request) {
		h, body := w.Header(), content()
		if acceptsGzip(q) {
			body = compressed()
			h.Set("Content-Encoding", "gzip")
		}
		h.Add("Vary", "Accept-Encoding")
		if strings.HasPrefix(name, chunkPrefix) {
			h.Set("Cache-Control", "max-age=31536000, immutable")
		}
		h.Set("Content-Type", contentTypes[path.Ext(name)])
		h.Set("Content-Length", strconv.Itoa(len(body)))
		_, _ = w.Write(body) // fails only if the browser has disconnected
	}
}

// acceptsGzip reports whether the client accepts gzip. A gzip entry with a q-value is ignored,
// because q=0 would mean that gzip is refused. This is enough for browsers, which send gzip without
// a q-value.
func acceptsGzip(q *http.Request) bool {
	for coding := range strings.SplitSeq(q.Header.Get("Accept-Encoding"), ",") {
		if strings.TrimSpace(coding) == "gzip" {
			return true
		}
	}
	return false
}
