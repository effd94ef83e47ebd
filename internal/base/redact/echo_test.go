package redact

import (
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"html"
	"net/url"
	"strings"
	"testing"
)

func TestEchoesRemovesEverySpellingOfASecret(t *testing.T) {
	const secret = `Op3n/s"es&me +é%41<`
	inJSON := func(s string) string {
		b, _ := json.Marshal(s)
		return string(b[1 : len(b)-1])
	}
	for _, echo := range []string{
		secret, strings.Replace(secret, "Op3n", "OP3N", 1), url.QueryEscape(secret), url.PathEscape(secret), strings.ToLower(url.QueryEscape(secret)),
		url.QueryEscape(url.QueryEscape(secret)), inJSON(secret), inJSON(inJSON(secret)), html.EscapeString(secret),
		strings.NewReplacer("/", `\/`, "é", `\u00e9`).Replace(secret), hex.EncodeToString([]byte(secret)), secret[:7] + "\n" + secret[7:], secret[:13],
		strings.Replace(secret, "é", `\u00c3\u00a9`, 1),
	} {
		if got := Echoes("bad token ["+echo+"] sent", []string{secret}); got != "bad token […] sent" {
			t.Errorf("%q: got %q", echo, got)
		}
	}
	for _, before := range []string{"", "a", "ab"} {
		encoded := base64.StdEncoding.EncodeToString([]byte(before + secret))
		if got := Echoes(encoded, []string{secret}); len(got) > len(mark)+6 {
			t.Errorf("%q: got %q", encoded, got)
		}
	}
	escaped := url.QueryEscape(secret)
	for n := minCut; n < len(escaped); n++ {
		for _, end := range []string{"", "... and more"} {
			if got := Echoes("sent "+escaped[:n]+end, []string{secret}); !strings.HasPrefix(got, "sent …") || len(got) > len("sent …%2"+end) {
				t.Errorf("%q: got %q", escaped[:n]+end, got)
			}
		}
	}
}

func TestEchoesLeavesOtherText(t *testing.T) {
	secrets := []string{"", "1", "true", "4711", "database_ready"}
	for text, want := range map[string]string{
		"database is locked":     "database is locked",
		`{"ok": true, "try": 1}`: `{"ok": true, "try": 1}`,
		"pin 4711 on port 47110": "pin … on port 47110",
		"pin\n4711\nwrong":       "pin\n…\nwrong",
	} {
		if got := Echoes(text, secrets); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func FuzzEchoes(f *testing.F) {
	f.Add(`a \ud83d\ude00 &#x41; %zz`, "sesame")
	f.Fuzz(func(t *testing.T, around, secret string) {
		secret = "k" + hex.EncodeToString([]byte(secret)) + "-key-"
		if got := Echoes(around+" "+secret+" "+around, []string{secret, around}); strings.Contains(got, secret) {
			t.Errorf("%q remains in %q", secret, got)
		}
	})
}

func TestEchoesRemovesAnyLongRunOfASecret(t *testing.T) {
	const secret = "sk4f9a8b7c6d5e4f3a2b1c0d"
	for begin := range len(secret) {
		for end := begin + minPart; end <= len(secret); end++ {
			if got := Echoes("bad key ["+secret[begin:end]+"]", []string{secret}); got != "bad key […]" {
				t.Errorf("%q: got %q", secret[begin:end], got)
			}
		}
	}
	for text, want := range map[string]string{
		"bad key ...9a8b7c6d5e4f3a2b1c0d": "bad key ...…",
		"9A8B7C%36d5e\n4f3a twice":        "… twice",
		"bad key ...2b1c0d":               "bad key ...…",
		"bad key ****1c0d.":               "bad key ****….",
		"request 1c0d of 9a8b7c6d5e4":     "request 1c0d of 9a8b7c6d5e4",
	} {
		if got := Echoes(text, []string{secret}); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func BenchmarkEchoesOfRepetitiveText(b *testing.B) {
	text, secrets := strings.Repeat("a", 4096), []string{"b" + strings.Repeat("a", 4096)}
	for b.Loop() {
		Echoes(text, secrets)
	}
}
