package console

import (
	"bytes"
	"compress/gzip"
	_ "embed"
	"net/http"
	"strconv"
	"strings"
	"sync"

	"github.com/musterhq/muster/internal/httpx"
)

// Path is where the console is served on the client port.
const Path = "/console/"

// policy is the Content-Security-Policy. The page may only load its own files and send requests to
// the member that served it.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

var (
	//go:embed dist/index.html
	page []byte
	//go:embed dist/console.js
	script []byte
	//go:embed dist/console.css
	styles []byte
	//go:embed dist/icon.svg
	icon []byte
	//go:embed dist/licenses.txt
	licenses []byte
)

// settings is the body of settings.json, which the page loads first.
type settings struct {
	Mode  Mode `json:"mode"`
	Local bool `json:"local"`
}

// Handler returns a handler that serves the console's files under [Path].
func Handler(mode Mode) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET "+Path+"{$}", serveFile(page, "text/html; charset=utf-8"))
	mux.Handle("GET "+Path+"console.js", serveFile(script, "text/javascript; charset=utf-8"))
	mux.Handle("GET "+Path+"console.css", serveFile(styles, "text/css; charset=utf-8"))
	mux.Handle("GET "+Path+"icon.svg", serveFile(icon, "image/svg+xml"))
	mux.Handle("GET "+Path+"licenses.txt", serveFile(licenses, "text/plain; charset=utf-8"))
	mux.HandleFunc("GET "+Path+"settings.json", func(w http.ResponseWriter, q *http.Request) {
		httpx.WriteJSON(w, http.StatusOK, settings{Mode: mode, Local: isLocal(q)})
	})
	return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", policy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cache-Control", "no-store")
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		if mode == Off {
			http.Error(w, "the web console is disabled on this member: see --console and --enable-grpc-gateway", http.StatusNotFound)
			return
		}
		mux.ServeHTTP(w, q)
	})
}

// serveFile returns a handler for content. It compresses the content on first use, so an unused
// console costs nothing.
func serveFile(content []byte, contentType string) http.HandlerFunc {
	compressed := sync.OnceValue(func() []byte {
		var b bytes.Buffer
		z := gzip.NewWriter(&b)
		_, _ = z.Write(content) // a bytes.Buffer doesn't fail
		_ = z.Close()
		return b.Bytes()
	})
	return func(w http.ResponseWriter, q *http.Request) {
		h, body := w.Header(), content
		if acceptsGzip(q) {
			body = compressed()
			h.Set("Content-Encoding", "gzip")
		}
		h.Add("Vary", "Accept-Encoding")
		h.Set("Content-Type", contentType)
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
