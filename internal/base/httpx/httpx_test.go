package httpx

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func request(method string, headers ...string) *http.Request {
	r := httptest.NewRequest(method, "http://127.0.0.1/", nil)
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	return r
}

func TestBrowserPolicies(t *testing.T) {
	const other = "http://other.example"
	for _, c := range []struct {
		r        *http.Request
		accepted [3]bool // indexed by BrowserPolicy
	}{
		{request("PUT"), [3]bool{true, true, true}},
		{request("GET", "Sec-Fetch-Site", "none"), [3]bool{false, true, true}},
		{request("GET", "Referer", other), [3]bool{true, false, true}},
		{request("PUT", "Sec-Fetch-Site", "same-origin"), [3]bool{false, false, true}},
		{request("GET", "Origin", other), [3]bool{false, false, true}},
		{request("PUT", "Origin", other), [3]bool{}},
		{request("GET", "Origin", other, "Upgrade", "WebSocket"), [3]bool{}},
	} {
		for policy, want := range c.accepted {
			if err := BrowserPolicy(policy).Check(c.r); (err == nil) != want {
				t.Errorf("policy %d, %s with %v: got %v, want accepted = %t", policy, c.r.Method, c.r.Header, err, want)
			}
		}
	}
}

func TestTrustedHost(t *testing.T) {
	for host, want := range map[string]bool{
		"": true, "10.0.0.1:80": true, "[::1]": true, "[fe80::1%eth0]:80": true, "LocalHost.:80": true, "M1.example:80": true,
		"other.example": false, "10.0.0.1.other.example": false, "10.0.0.1%other.example": false,
	} {
		if _, got := TrustedHost(&http.Request{Host: host}, []string{"m1.example."}); got != want {
			t.Errorf("TrustedHost(%q) = %t, want %t", host, got, want)
		}
	}
}

func TestCredentialsOf(t *testing.T) {
	for r, want := range map[*http.Request]Credentials{
		request("GET", "Authorization", "t.1"):                                          {Token: "t.1"},
		request("GET", "Authorization", "Bearer t.1"):                                   {Token: "t.1"},
		request("GET", "Authorization", "Basic YTpi"):                                   {true, "a", "b", "Basic YTpi"},
		request("GET", "Sec-WebSocket-Protocol", "Bearer, t.1"):                         {},
		request("GET", "Sec-WebSocket-Protocol", "Bearer, t.1", "Upgrade", "websocket"): {Token: "t.1"},
	} {
		if got := CredentialsOf(r); got != want {
			t.Errorf("%v: got %+v, want %+v", r.Header, got, want)
		}
	}
}

func TestEventStreamKeepsTextOnOneLine(t *testing.T) {
	w := httptest.NewRecorder()
	s := EventStream{W: w}
	if s.Comment("a\nb\rc") != nil || s.Event("e", "7", "d\n") != nil {
		t.Fatal("a write failed")
	}
	if got, want := w.Body.String(), ": a b c\n\nevent: e\nid: 7\ndata: \"d\\n\"\n\n"; got != want || w.Header().Get("Content-Type") != "text/event-stream" {
		t.Errorf("got %q with %v, want %q", got, w.Header(), want)
	}
}
