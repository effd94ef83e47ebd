package valuediff

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/base/termescape"
)

func render(d Diff) string {
	var lines []string
	for _, l := range d.Lines {
		lines = append(lines, l.Op+l.Text)
	}
	if d.Truncated {
		lines = append(lines, "cut")
	}
	return strings.Join(lines, "|")
}

func numbered(n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, "l%d\n", i+1)
	}
	return b.String()
}

func TestDiffShowsTheChange(t *testing.T) {
	long, near := strings.Repeat("x", 5000), strings.Repeat("x", margin)
	for name, c := range map[string]struct{ old, now, want string }{
		"equal":         {"a", "a", ""},
		"from empty":    {"", "a", "@-1,0 +1,1|+a"},
		"one line":      {numbered(20), strings.Replace(numbered(20), "l9\n", "new\n", 1), "@-7,5 +7,5| l7| l8|-l9|+new| l10| l11"},
		"two places":    {numbered(12), "first\n" + numbered(11), "@-1,2 +1,3|+first| l1| l2|@-10,3 +11,2| l10| l11|-l12"},
		"a long line":   {long + "a" + long, long + "b" + long, "@-1,1 +1,1|-…" + near + "a" + near + "…|+…" + near + "b" + near + "…"},
		"JSON":          {`{"a":1,"b":[2]}`, `{"a":1,"b":[3]}`, `@-2,5 +2,5|   "a": 1,|   "b": [|-    2|+    3|   ]| }`},
		"JSON spacing":  {`{"a":1}`, `{"a": 1}`, `@-1,1 +1,1|-"{\"a\":1}"|+"{\"a\": 1}"`},
		"binary":        {"\x00\x01\x02", "\x00\xff\x02", "@-1,1 +1,1 bytes|-01|+ff"},
		"a space":       {"a\n", "a \n", `@-1,1 +1,1|-"a\n"|+"a \n"`},
		"CRLF":          {"a\n", "a\r\n", `@-1,1 +1,1|-"a\n"|+"a\r\n"`},
		"final newline": {"a", "a\n", `@-1,1 +1,1|-"a"|+"a\n"`},
		"a BOM":         {"a", "\ufeffa", `@-1,1 +1,1|-a|+\ufeffa`},
		"an accent":     {"\u00e9", "e\u0301", `@-1,1 +1,1|-"\u00e9"|+"e\u0301"`},
		"an escape":     {`\x1b`, "\x1b", `@-1,1 +1,1|-"\\x1b"|+"\x1b"`},
	} {
		if got := render(Of([]byte(c.old), []byte(c.now))); got != c.want {
			t.Errorf("%s:\ngot  %s\nwant %s", name, got, c.want)
		}
	}
}

func TestDifferentValuesNeverLookEqual(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	parts := []string{"a", "a", " ", "\n", "\r\n", "é", "\x1b", "\\", "😀", "[", "]", strings.Repeat("z", 150), "\xff"}
	random := func(n int, from []string) (s string) {
		for range rng.IntN(n) {
			s += from[rng.IntN(len(from))]
		}
		return s
	}
	for i := range 20000 {
		from := parts[:len(parts)-min(1, i%10)]
		head, tail := random(8, from), random(8, from)
		old, now := head+random(3, from)+tail, head+random(3, from)+tail
		if old == now {
			continue
		}
		if a, b := Excerpts([]byte(old), []byte(now)); a == b || termescape.Text(a+b) != a+b {
			t.Fatalf("%q and %q have the excerpts %s and %s", old, now, a, b)
		}
		d, sides := Of([]byte(old), []byte(now)), map[string]string{}
		for _, l := range d.Lines {
			sides[l.Op] += l.Text + "\n"
			if termescape.Text(l.Text) != l.Text {
				t.Fatalf("the line %q is not printable", l.Text)
			}
		}
		moved := strings.Count(render(d), "| ") > 0 // a line may be removed here and added there
		if sides["-"] == sides["+"] && (!moved || sides["-"] == "") {
			t.Fatalf("%q and %q have the diff %s", old, now, render(d))
		}
	}
}

// largeChanges are pairs of values of the largest size that a member accepts by default.
func largeChanges() map[string][2]string {
	const size = 1_500_000
	lines, deep := numbered(size/8), strings.Repeat("[", 9000)+strings.Repeat("1,", 100_000)+"%d"+strings.Repeat("]", 9000)
	return map[string][2]string{
		"blank lines":  {"a" + strings.Repeat("\n", size) + "a", "b" + strings.Repeat("\n", size) + "b"},
		"line endings": {lines, strings.ReplaceAll(lines, "\n", "\r\n")},
		"repetition":   {strings.Repeat("a\nb\n", size/4), strings.Repeat("a\na\nb\n", size/6)},
		"one line":     {strings.Repeat("\x1b", size), strings.Repeat("b", size)},
		"binary":       {strings.Repeat("\x00", size), strings.Repeat("\xff", size)},
		"nested JSON":  {"[0," + fmt.Sprintf(deep, 1) + "]", "[1," + fmt.Sprintf(deep, 2) + "]"},
	}
}

func TestLargeChangesAreCut(t *testing.T) {
	for name, c := range largeChanges() {
		if d := Of([]byte(c[0]), []byte(c[1])); !d.Truncated || len(d.Lines) < 3 || len(d.Lines) > maxLines || len(render(d)) > 8<<10 {
			t.Errorf("%s: %d lines, %d bytes, truncated: %t", name, len(d.Lines), len(render(d)), d.Truncated)
		}
	}
}

func BenchmarkLargeChange(b *testing.B) {
	for name, c := range largeChanges() {
		old, now := []byte(c[0]), []byte(c[1])
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				Of(old, now)
			}
		})
	}
}
