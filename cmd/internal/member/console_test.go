package member

import (
	"encoding/json"
	"log/slog"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/cmd/internal/console"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// browse sends a request with one header to the test's member, and returns the status after
// redirects.
func (w *testMember) browse(method, path, body, header, value string) int {
	w.Helper()
	q, err := http.NewRequestWithContext(w.Context(), method, w.url+path, strings.NewReader(body))
	if err != nil {
		w.Fatal(err)
	}
	q.Header.Set(header, value)
	q.Host = q.Header.Get("Host")
	a, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(q)
	if err != nil {
		w.Fatal(err)
	}
	defer a.Body.Close()
	return a.StatusCode
}

func TestTheConsoleAndItsAPIsRefuseOtherSitesAndHostNames(t *testing.T) {
	slot.Parallel(t)
	w, _ := startTestMember(t)
	for _, c := range []struct {
		method, path, header, value string
		want                        int
	}{
		{"GET", "/", "Accept", "text/html", 200},
		{"GET", "/", "Accept", "*/*", 404},
		{"GET", "/console", "Host", "localhost", 200},
		{"GET", "/ui", "Accept", "*/*", 200},
		{"GET", "/ui/", "Accept", "*/*", 200},
		{"POST", "/ui", "Accept", "*/*", 404},
		{"GET", "/console/", "Host", "other.example", 421},
		{"GET", "/v1/inspect/keys", "Host", "other.example", 421},
		{"POST", "/v3/kv/put", "Host", "other.example", 421},
		{"POST", "/console/", "Sec-Fetch-Site", "cross-site", 403},
		{"POST", "/v3/kv/put", "Sec-Fetch-Site", "cross-site", 403},
		{"POST", "/v3/kv/put", "Sec-Fetch-Site", "same-site", 403},
		{"POST", "/v3/kv/put", "Origin", "http://other.example", 403},
		{"PUT", "/v1/nodes/h1/override", "Origin", "http://other.example", 403},
		{"POST", "/v3/kv/put", "Sec-Fetch-Site", "same-origin", 200},
	} {
		if got := w.browse(c.method, c.path, `{"key": "aw=="}`, c.header, c.value); got != c.want {
			t.Errorf("%v: got %d", c, got)
		}
	}
}

func TestConsoleLoginFailuresAreDelayed(t *testing.T) {
	slot.Parallel(t)
	w, _ := startTestMember(t)
	w.enableAuth()
	var last time.Duration
	for range 6 {
		start := time.Now()
		if got := w.browse("POST", "/v3/auth/authenticate", `{"name": "alice", "password": "wrong"}`, "Origin", w.url); got != http.StatusBadRequest {
			t.Fatalf("got %d", got)
		}
		last = time.Since(start)
	}
	if last < 200*time.Millisecond {
		t.Errorf("the sixth wrong password was answered after %v", last)
	}
}

func TestTheConsoleIsAnnouncedWhereItCanWork(t *testing.T) {
	for _, c := range []struct {
		mode    string
		gateway bool
		want    string
	}{
		{"auto", true, "url=https://localhost:2379/console/"},
		{"off", true, ""},
		{"auto", false, ""},
		{"full", false, "requires the JSON API"},
		{"yes", true, "choose auto, full, read-only or off"},
	} {
		var said strings.Builder
		part := consolePart{mode: console.Auto}
		err := part.mode.Set(c.mode)
		if err == nil {
			err = part.mount(&server.Config{EnableGRPCGateway: c.gateway})
		}
		if err != nil {
			said.WriteString(err.Error())
		} else {
			part.announce(slog.New(slog.NewTextHandler(&said, nil)), []string{"unix://socket:0", "https://0.0.0.0:2379"})
		}
		if got := said.String(); !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%v: got %q", c, got)
		}
	}
}

func TestTheConsoleTranslatesEverySentenceOfAMember(t *testing.T) {
	read := func(path string) (templates map[string]string) {
		data, err := os.ReadFile(path)
		if err == nil {
			err = json.Unmarshal(data, &templates)
		}
		if err != nil {
			t.Fatal(err)
		}
		return templates
	}
	placeholder := regexp.MustCompile(`\{\w+\}`)
	arguments := func(template string) []string {
		return slices.Compact(slices.Sorted(slices.Values(placeholder.FindAllString(template, -1))))
	}
	for file, translations := range map[string]string{
		"en.json": "phrases.zh-CN.json", "hosts.en.json": "hosts.zh-CN.json", "problems.en.json": "problems.zh-CN.json",
		"folder.en.json": "folder.zh-CN.json",
	} {
		chinese := read("../console/ui/src/locales/" + translations)
		for kind, english := range read("../../../internal/diagnosis/phrase/" + file) {
			if chinese[kind] == "" || !slices.Equal(arguments(english), arguments(chinese[kind])) {
				t.Errorf("%s needs %q with the arguments of %q", translations, kind, english)
			}
		}
	}
}
