package clip

import "testing"

func TestTextIsCutBetweenCharacters(t *testing.T) {
	const limit = 6
	for _, tt := range []struct{ in, valid, after, within string }{
		{"", "", "", ""},
		{"abcdef", "abcdef", "abcdef", "abcdef"},
		{"abcdefg", "abcdef", "abcdef…", "abc…"},
		{"日本語", "日本", "日本…", "日…"},
		{"a日本語", "a日", "a日…", "a…"},
		{"a\xffb", "ab", "a\xffb", "a\xffb"},
		{"a\xffbcdef", "abcde", "abcde…", "ab…"},
	} {
		got := [...]string{Valid(tt.in, limit), After(tt.in, limit), Within(tt.in, limit)}
		if want := [...]string{tt.valid, tt.after, tt.within}; got != want {
			t.Errorf("Valid, After and Within of %q = %q, want %q", tt.in, got, want)
		}
	}
}

func TestBytesKeepInvalidUTF8(t *testing.T) {
	for in, want := range map[string]string{
		"": "", "abcdef": "abcdef", "abcdefg": "abcdef", "a日本語": "a日",
		"a\xffbcdef": "a\xffbcde", "\x80\x80\x80\x80\x80\x80\x80": "\x80\x80",
	} {
		if got := Bytes([]byte(in), 6); string(got) != want {
			t.Errorf("Bytes(%q, 6) = %q, want %q", in, got, want)
		}
	}
}
