package redact

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"html"
	"slices"
	"strconv"
	"strings"
	"unicode/utf16"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

const (
	// minWord is the minimum length of a secret that Echoes removes where it is a whole word.
	minWord = 3
	// Any minPart consecutive bytes of a secret are removed. So are minCut bytes at its beginning or
	// end, if the text shows that the rest was cut off.
	minCut, minPart = 4, 12
	// maxEscapeDepth is how many layers of escaping Echoes undoes, such as a URL inside JSON.
	maxEscapeDepth = 3
)

var (
	escape = lazyregexp.New(`%[0-9a-fA-F]{2}|(\\u[0-9a-fA-F]{4}){1,2}|\\x[0-9a-fA-F]{2}|\\[\\/"'nrt]|&#?\w{2,8};`)
	// cutOff matches what follows a value that was cut short: an ellipsis or the end of the text,
	// possibly after an incomplete escape sequence.
	cutOff = lazyregexp.New(`^([%\\&][#\w]{0,7})?(\.\.\.|…| *$)`)
	// omissions are the marks that stand for the beginning of a value.
	omissions = []string{"...", "…", "**"}
)

// Echoes removes secrets from the response of a server that received them. It even finds a secret
// that is escaped for URLs, JSON or HTML, encoded in base64 or hexadecimal, written in another
// case, wrapped over lines or cut at either end.
//
// It also removes exact copies of the plain values, unless they are very short. Everything is
// matched against the original text, so values that overlap leave no fragment.
func Echoes(text string, secrets []string, plain ...string) string {
	if text == "" || len(secrets)+len(plain) == 0 {
		return text
	}
	forms := formsOf(secrets)
	if len(forms)+len(plain) == 0 {
		return strings.ToValidUTF8(text, "")
	}
	hidden, layers := make([]bool, len(text)), layersOf(text)
	for _, l := range layers {
		l.hideRuns(forms, hidden)
		for _, form := range forms {
			l.hide(form, hidden)
			l.hideEnd(form, hidden)
		}
	}
	for _, value := range plain {
		for i := 0; len(value) >= minSecret; i++ {
			skip := strings.Index(text[i:], value)
			if skip < 0 {
				break
			}
			i += skip
			for k := range len(value) {
				hidden[i+k] = true
			}
		}
	}
	var out strings.Builder
	for i := range len(text) {
		if !hidden[i] {
			out.WriteByte(text[i])
		} else if i == 0 || !hidden[i-1] {
			out.WriteString(mark)
		}
	}
	return strings.ToValidUTF8(out.String(), "")
}

// formsOf returns the folded byte strings by which the secrets can be recognized.
func formsOf(secrets []string) (forms [][]byte) {
	for _, s := range slices.Compact(slices.Sorted(slices.Values(secrets))) {
		if len(s) < minWord || s == "true" || s == "false" {
			continue
		}
		// Many servers decode the bytes of a header as Latin-1.
		latin1 := make([]rune, len(s))
		for i := range len(s) {
			latin1[i] = rune(s[i])
		}
		spellings := []string{s, string(latin1)}
		if len(s) >= minSecret {
			spellings = append(spellings, hex.EncodeToString([]byte(s)))
			// The secret may begin at any offset of a longer encoded text. Keep the characters that
			// depend on the secret alone.
			for offset := range 3 {
				padded := append(make([]byte, offset), s...)
				for _, e := range []*base64.Encoding{base64.RawStdEncoding, base64.RawURLEncoding} {
					spellings = append(spellings, e.EncodeToString(padded)[(offset*8+5)/6:len(padded)*8/6])
				}
			}
		}
		for _, spelling := range slices.Compact(spellings) {
			for _, l := range layersOf(spelling) {
				if len(l.text) >= minWord {
					forms = append(forms, l.text)
				}
			}
		}
	}
	return forms
}

// A layer is a decoded version of a text.
type layer struct {
	text []byte
	from []span // the part of the original text that each byte comes from
}

type span struct{ begin, end int }

// layersOf returns s, and the results of unescaping it repeatedly. All of them are folded.
func layersOf(s string) (layers []layer) {
	l := layer{[]byte(s), make([]span, len(s))}
	for i := range l.from {
		l.from[i] = span{i, i + 1}
	}
	for {
		layers = append(layers, l.fold())
		next := l.unescape()
		if len(layers) > maxEscapeDepth || len(next.text) == len(l.text) {
			return layers
		}
		l = next
	}
}

// fold drops control characters, lowers ASCII letters, and replaces "+" with the space that it may
// stand for.
func (l layer) fold() (out layer) {
	for i, c := range l.text {
		switch {
		case c < ' ':
			continue
		case c == '+':
			c = ' '
		case 'A' <= c && c <= 'Z':
			c += 'a' - 'A'
		}
		out.text, out.from = append(out.text, c), append(out.from, l.from[i])
	}
	return out
}

func (l layer) unescape() (out layer) {
	done := 0
	for _, at := range escape.FindAllIndex(l.text, -1) {
		out.text, out.from = append(out.text, l.text[done:at[0]]...), append(out.from, l.from[done:at[0]]...)
		for _, c := range decodeEscape(string(l.text[at[0]:at[1]])) {
			out.text, out.from = append(out.text, c), append(out.from, span{l.from[at[0]].begin, l.from[at[1]-1].end})
		}
		done = at[1]
	}
	return layer{append(out.text, l.text[done:]...), append(out.from, l.from[done:]...)}
}

// decodeEscape decodes a match of the expression escape.
func decodeEscape(s string) []byte {
	switch {
	case s[0] == '&':
		return []byte(html.UnescapeString(s))
	case s[0] == '%' || s[1] == 'x':
		b, _ := hex.DecodeString(s[len(s)-2:]) // the expression matches only valid digits
		return b
	case s[1] == 'u':
		var units []uint16
		for digits := range strings.SplitSeq(s[2:], `\u`) {
			n, _ := strconv.ParseUint(digits, 16, 16)
			units = append(units, uint16(n))
		}
		return []byte(string(utf16.Decode(units)))
	case strings.Contains("nrt", s[1:]):
		return []byte{'\n'} // fold drops all control characters alike
	}
	return []byte(s[1:])
}

// hide marks the bytes of the original text that hold the secret or a long enough beginning of it.
func (l layer) hide(secret []byte, hidden []bool) {
	for i := 0; ; i++ {
		skip := bytes.Index(l.text[i:], secret[:minWord])
		if skip < 0 {
			return
		}
		i += skip
		n := minWord
		for n < len(secret) && i+n < len(l.text) && l.text[i+n] == secret[n] {
			n++
		}
		whole := n == len(secret) && (n >= minSecret || !l.continuesWord(i) && !l.continuesWord(i+n))
		if whole || n >= minPart || n >= minCut && n < len(secret) && cutOff.Match(l.text[i+n:]) {
			l.cover(i, i+n, hidden)
			i += n - 1
		}
	}
}

// hideRuns marks every run of minPart bytes that also occurs in a secret. It takes time in
// proportion to the length of the text plus that of the secrets.
func (l layer) hideRuns(secrets [][]byte, hidden []bool) {
	offsets := map[[minPart]byte][]int{}
	for i := 0; i+minPart <= len(l.text); i++ {
		// The spaces around a word do not make it long enough.
		if run := [minPart]byte(l.text[i:]); run[0] != ' ' && run[minPart-1] != ' ' {
			offsets[run] = append(offsets[run], i)
		}
	}
	for _, secret := range secrets {
		for ; len(secret) >= minPart; secret = secret[1:] {
			run := [minPart]byte(secret)
			for _, i := range offsets[run] {
				l.cover(i, i+minPart, hidden)
			}
			delete(offsets, run)
		}
	}
}

// hideEnd marks an end of the secret that is too short for hideRuns but follows an omission.
func (l layer) hideEnd(secret []byte, hidden []bool) {
	for _, omission := range omissions {
		for i := 0; ; i++ {
			skip := bytes.Index(l.text[i:], []byte(omission))
			if skip < 0 {
				break
			}
			i += skip
			begin := i + len(omission)
			for n := minCut; n < min(minPart, len(secret)); n++ {
				if bytes.HasPrefix(l.text[begin:], secret[len(secret)-n:]) {
					l.cover(begin, begin+n, hidden)
				}
			}
		}
	}
}

// cover marks the bytes of the original text that l.text[begin:end] comes from.
func (l layer) cover(begin, end int, hidden []bool) {
	for k := l.from[begin].begin; k < l.from[end-1].end; k++ {
		hidden[k] = true
	}
}

// continuesWord reports whether the bytes at i-1 and i are letters or digits of one word.
func (l layer) continuesWord(i int) bool {
	if i <= 0 || i >= len(l.text) || l.from[i-1].end < l.from[i].begin {
		return false // fold has dropped a line break between them, or one of them does not exist
	}
	isAlphanumeric := func(c byte) bool { return 'a' <= c && c <= 'z' || '0' <= c && c <= '9' }
	return isAlphanumeric(l.text[i-1]) && isAlphanumeric(l.text[i])
}
