package termescape

import (
	"bytes"
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"
)

func TestTextEscapesControlCharacters(t *testing.T) {
	for s, want := range map[string]string{
		"":                            "",
		"web-1, Größe 3 °C, 漢字　🙂":     "web-1, Größe 3 °C, 漢字　🙂",
		`C:\new "x"`:                  `C:\new "x"`,
		"a\x1b]0;title\a\x1b[2K":      `a\x1b]0;title\a\x1b[2K`,
		"one\r\ntwo\tthree\x7f\x00":   `one\r\ntwo\tthree\x7f\x00`,
		"safe\u202egpj.exe\u2066":     `safe\u202egpj.exe\u2066`,
		"8-bit \u009b2J and \x9b2J":   `8-bit \u009b2J and \x9b2J`,
		"we\u200bb \u2028 \U000e0041": `we\u200bb \u2028 \U000e0041`,
	} {
		if got := Text(s); got != want {
			t.Errorf("%q is shown as %s; want %s", s, got, want)
		}
	}
	if got := Lines("a: 1\n\tb: \x1b[2J\r\n"); got != "a: 1\n\tb: \\x1b[2J\\r\n" {
		t.Errorf("lines are %q", got)
	}
}

func TestFprintfEscapesArguments(t *testing.T) {
	var b bytes.Buffer
	_, err := Fprintf(&b, "%s|%q|%-5s|%v|%*d|%x|%v|%016x|%v\n", "a\nb", "c\n\u202e", "d", errors.New("e\x1b"), 3, 4, []byte("f\n"), []string{"g\r"}, int64(15), time.Second)
	if want := `a\nb|"c\n\u202e"|d    |e\x1b|  4|660a|[g\r]|000000000000000f|1s` + "\n"; err != nil || b.String() != want {
		t.Errorf("printed %q, %v; want %q", b.String(), err, want)
	}
}

func TestLogsAndJSONKeepTheirMeaning(t *testing.T) {
	const nasty = "x\x1b[2J\u009b2J\u202e\x7f\U000e0041 漢字 \xff"
	for name, handler := range map[string]func(*bytes.Buffer) slog.Handler{
		"json": func(b *bytes.Buffer) slog.Handler { return slog.NewJSONHandler(Log(b), nil) },
		"text": func(b *bytes.Buffer) slog.Handler { return slog.NewTextHandler(Log(b), nil) },
	} {
		var b bytes.Buffer
		slog.New(handler(&b)).Info(nasty, "reason", nasty, nasty, "a key")
		line := strings.TrimSuffix(b.String(), "\n")
		if Text(line) != line {
			t.Errorf("%s: a terminal would obey %q", name, line)
		}
		var back struct{ Reason string }
		if name == "json" && (json.Unmarshal([]byte(line), &back) != nil || back.Reason != strings.ToValidUTF8(nasty, "\ufffd")) {
			t.Errorf("%s is read back as %q", line, back.Reason)
		}
	}
}
