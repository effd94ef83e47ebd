package yamlfile

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// This file handles YAML input that the YAML library rejects but that has one clear meaning.
// People save such files, and agents have stored such registrations, which they parse again at each
// start.

// marker is a Unicode private-use character. While a file is being parsed, it marks each place
// where the input was repaired; see parseRepaired.
const marker = "\U0010FFFD"

var (
	versionDirective = lazyregexp.New(`(?m)^%YAML 1\.2\b`)
	// tightComment matches a comment that directly follows a quotation mark or a bracket.
	tightComment  = lazyregexp.New(`(?m)(['"\]}])#([^'"\n]*)$`)
	surrogatePair = lazyregexp.New(`\\u([dD][89abAB][[:xdigit:]]{2})\\u([dD][c-fC-F][[:xdigit:]]{2})`)
)

// parseRepaired replaces the text in data that the YAML library rejects, and then parses the
// result. Each replacement contains a marker character. A marker in a comment disappears during
// parsing. If a marker ends up in a value, the replacement has changed the file's meaning, and
// parseRepaired fails.
func parseRepaired(data []byte) (Value, bool) {
	if bytes.IndexByte(data, 0) >= 0 {
		return Value{}, false
	}
	var b strings.Builder
	for _, r := range strings.TrimRight(string(data), "\x1a") { // DOS editors end a file with ^Z
		switch {
		case r == '\t' || r == '\n' || r == '\r':
			b.WriteRune(r)
		case r == unicode.ReplacementChar || unicode.IsControl(r) || r == '\u2028' || r == '\u2029':
			b.WriteString(marker)
		default:
			b.WriteRune(r)
		}
	}
	text := versionDirective.ReplaceAllString(b.String(), "%YAML 1.1")
	text = surrogatePair.ReplaceAllStringFunc(text, joinSurrogates)
	for _, candidate := range []string{text, tightComment.ReplaceAllString(text, "$1 #"+marker+"$2")} {
		if v, err := parseStrict([]byte(candidate)); err == nil && !v.hasMarker() {
			return v, true
		}
	}
	return Value{}, false
}

// joinSurrogates converts a JSON surrogate pair, the escape for a character above U+FFFF, to the
// equivalent YAML escape.
func joinSurrogates(escape string) string {
	high, _ := strconv.ParseUint(escape[2:6], 16, 16)
	low, _ := strconv.ParseUint(escape[8:], 16, 16)
	return fmt.Sprintf(`\U%08X`, utf16.DecodeRune(rune(high), rune(low)))
}

func (v Value) hasMarker() bool {
	return strings.Contains(v.Text, marker) || slices.ContainsFunc(v.Items, Value.hasMarker) ||
		slices.ContainsFunc(v.Fields, func(f Field) bool { return strings.Contains(f.Name, marker) || f.hasMarker() })
}

// splitCompact repairs a mapping such as {http:80}, which YAML parses as one key without a value.
// The result is the same as for {http: 80}.
func splitCompact(key, value Value) (Value, Value) {
	name, text, found := strings.Cut(key.Text, ":")
	if !found || name == "" || key.Quoted || value.Kind != Nothing {
		return key, value
	}
	key.Text = name
	return key, Value{Kind: Text, Line: key.Line, Text: text}
}
