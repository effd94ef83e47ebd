package redact

import (
	"net/url"
	"testing"
)

func TestURLKeepsOnlyTheAddressAndPath(t *testing.T) {
	for in, want := range map[string]string{
		"http://h:1/p":              "http://h:1/p",
		"http://h/a@b":              "http://h/a@b",
		"http://h/p?token=a b":      "http://h/p?…",
		"http://h/p#secret":         "http://h/p#…",
		"http://h/p?to=a@secret":    "http://h/p?…",
		"http://u:secret@h/p":       "http://…@h/p",
		"http://u:se/cr%et@h/p?x":   "http://…@h/p?…",
		"http://u:se?cret@h/p":      "http://…",
		"u:secret@h:1":              "…@h:1",
		"/p?next=http://h/?t=1":     "/p?…",
		"h:1/service?token=secret":  "h:1/service?…",
		"http://h/%zz?token=secret": "http://h/%zz?…",
	} {
		if got := URL(in); got != want {
			t.Errorf("URL(%q) = %q; want %q", in, got, want)
		}
	}
}

func TestTextAndValuesLeaveTheRestOfAMessage(t *testing.T) {
	if got, want := Text(`parse "http://u:pw@h/p?t=1": why? see /q#f`), `parse "http://…@h/p?…": why? see /q#…`; got != want {
		t.Errorf("got %q; want %q", got, want)
	}
	secrets := Secrets(&url.URL{RawQuery: "v=1&token=open%20sesame"})
	if got, want := Echoes("1: no open sesame, open%20sesame", nil, secrets...), "1: no …, …"; got != want {
		t.Errorf("got %q; want %q", got, want)
	}
}

func TestTextRedactsAddressesWithoutSchemeOrPath(t *testing.T) {
	for in, want := range map[string]string{
		"h:1?token=secret":      "h:1?…",
		"h?secret":              "h?…",
		"h:1#secret":            "h:1#…",
		"h#token=secret":        "h#…",
		"GET u:secret@h:1 fast": "GET …@h:1 fast",
		"u:secret@h/p?t=1":      "…@h/p?…",
		"check#1":               "check#1",
		"(alive?)":              "(alive?)",
		"service:web@h:1":       "service:web@h:1",
		"mem:web@h":             "mem:web@h",
	} {
		if got := Text(in); got != want {
			t.Errorf("Text(%q) = %q; want %q", in, got, want)
		}
	}
}
