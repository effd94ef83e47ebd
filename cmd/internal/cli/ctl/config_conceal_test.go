package ctl

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/client/rollout"
)

func TestAReadersErrorLosesOnlyTheValues(t *testing.T) {
	const yaml = "# must be positive\n# old: hunter2\nlimits:\n  password: sesame\n  rate: 0\n"
	for _, c := range []struct{ value, text, want string }{
		{yaml, "rate must be positive", "rate must be positive"},
		{"rate = 0\nburst = 1", "rate must be positive", "rate must be positive"},
		{"sk_live_abcdefGHIJ: admin\nx: 1", "no role for sk_live_abcdefGHIJ", "no role for …"},
		{"openSesame: admin\nx: 1", "no role for openSesame", "no role for …"},
		{"correcthorsebattery: admin\nx: 1", "no role for correcthorsebattery", "no role for …"},
		{"correcthorse battery staple;\nx: 1", "near correcthorse", "near …"},
		{"hunterTwo:\nx: 1", "cannot parse hunterTwo", "cannot parse …"},
		{yaml, "the password sesame is short", "the password … is short"},
		{yaml, "cannot use hunter2", "cannot use …"},
		{yaml, `line 1: "# must be positive"`, `line 1: "…"`},
		{"export TOKEN=sesame\nRATE=0", "TOKEN: sesame has expired", "TOKEN: … has expired"},
		{"limit_rate 50k;\nauth sesame;", `limit_rate: bad "50k", "sesame"`, `…: bad "…", "…"`},
		{"open=sesame", "bad key open", "bad key …"},
		{"open=sesame\nother", "bad key open=sesame", "bad key …"},
		{"c2VzYW1l==\nann:sesame", "ann has c2VzYW1l", "… has …"},
		{`{"rate": "sesame"}`, "rate is sesame", "rate is …"},
	} {
		conceal := newConcealer(&invocation{results: &text{}}, rollout.Status{}, []byte(c.value))
		got, note, _ := strings.Cut(conceal.readerError(c.text), " (values removed; ")
		if got != c.want || strings.Contains(note, "the reader's log") != (c.want != c.text) {
			t.Errorf("%q about %q: got %q and the note %q, want %q", c.text, c.value, got, note, c.want)
		}
	}
}
