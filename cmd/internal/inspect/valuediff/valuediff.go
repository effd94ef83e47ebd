// Package valuediff describes how a stored value changed, for people to read.
//
// Text is compared by lines, JSON on one line by its members, and anything else by bytes. The work
// grows linearly with the size of the values, and the result has a fixed maximum size. All returned
// text is printable: control characters and invalid UTF-8 are escaped as in Go.
package valuediff

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/aymanbagabas/go-udiff/lcs"
)

const (
	maxLines     = 80      // in one diff
	maxRun       = 30      // removed or added lines in a row
	contextLines = 2       // unchanged lines on each side of a change
	maxCompared  = 1 << 16 // lines of each value, counted from the first difference
	maxJSON      = 256 << 10
	maxDepth     = 12
)

// A Line is one line of a diff.
type Line struct {
	// Op is "-" for a removed line, "+" for an added one, " " for an unchanged one, and "@" for a
	// line that gives the position of the following lines.
	Op   string `json:"op"`
	Text string `json:"text"`
}

// A Diff is the difference between two values.
type Diff struct {
	Lines     []Line
	Truncated bool // set if Lines omit part of the change
}

func (d *Diff) add(op, text string) {
	if len(d.Lines) == maxLines {
		d.Truncated = true
		return
	}
	d.Lines = append(d.Lines, Line{op, text})
}

// Of returns the difference between two values. It has no lines if they are equal.
func Of(old, now []byte) (d Diff) {
	switch {
	case bytes.Equal(old, now):
	case isBinary(old) || isBinary(now):
		d.addBytes(old, now)
	case isFlatJSON(old) && isFlatJSON(now):
		if a, b := indent(old), indent(now); !bytes.Equal(a, b) {
			d.addText(a, b, contextLines)
			break
		}
		fallthrough // only the white space differs
	default:
		d.addText(old, now, contextLines)
	}
	return d
}

func isBinary(v []byte) bool { return bytes.IndexByte(v, 0) >= 0 || !utf8.Valid(v) }

// isFlatJSON reports whether v is a JSON object or array on one line, and can be indented cheaply.
func isFlatJSON(v []byte) bool {
	v = bytes.TrimSpace(v)
	return len(v) > 0 && len(v) <= maxJSON && (v[0] == '{' || v[0] == '[') && bytes.IndexByte(v, '\n') < 0 && isShallow(v) && json.Valid(v)
}

// isShallow reports whether JSON is nested at most maxDepth deep. The cost of indenting it grows
// with the product of its size and depth.
func isShallow(v []byte) bool {
	depth, quoted := 0, false
	for i := 0; i < len(v) && depth <= maxDepth; i++ {
		switch c := v[i]; {
		case c == '\\':
			i++
		case c == '"':
			quoted = !quoted
		case quoted:
		case c == '{' || c == '[':
			depth++
		case c == '}' || c == ']':
			depth--
		}
	}
	return depth <= maxDepth
}

// indent puts each element of valid JSON on its own line.
func indent(v []byte) []byte {
	var out bytes.Buffer
	_ = json.Indent(&out, bytes.TrimSpace(v), "", "  ") // the value is valid
	return append(out.Bytes(), '\n')
}

// commonEnds returns the lengths of the common prefix and suffix of a and b, which do not overlap.
func commonEnds[S string | []byte](a, b S) (prefix, suffix int) {
	const block = 256 // comparing blocks is much faster than comparing bytes
	n := min(len(a), len(b))
	for prefix+block <= n && string(a[prefix:prefix+block]) == string(b[prefix:prefix+block]) {
		prefix += block
	}
	for prefix < n && a[prefix] == b[prefix] {
		prefix++
	}
	for suffix < n-prefix && a[len(a)-1-suffix] == b[len(b)-1-suffix] {
		suffix++
	}
	return prefix, suffix
}

// addBytes adds the range of bytes in which two values differ, in hexadecimal.
func (d *Diff) addBytes(old, now []byte) {
	const row, rows = 16, 8
	prefix, suffix := commonEnds(old, now)
	old, now = old[prefix:len(old)-suffix], now[prefix:len(now)-suffix]
	d.add("@", fmt.Sprintf("-%d,%d +%d,%d bytes", prefix, len(old), prefix, len(now)))
	for i, v := range [][]byte{old, now} {
		for at := 0; at < min(len(v), row*rows); at += row {
			d.add("-+"[i:i+1], fmt.Sprintf("% x", v[at:min(at+row, len(v))]))
		}
		d.Truncated = d.Truncated || len(v) > row*rows
	}
}

// addText adds the changed lines in the unified format, with that many unchanged lines around them.
func (d *Diff) addText(old, now []byte, context int) {
	a, b, edits, first := d.compareLines(old, now)
	for len(edits) > 0 {
		n := 1
		for n < len(edits) && edits[n].Start-edits[n-1].End <= 2*context {
			n++
		}
		d.addHunk(a, b, edits[:n], first, context)
		edits = edits[n:]
	}
}

// compareLines returns the lines of both values around their differences, and the edits that turn a
// into b. The lines a[0] and b[0] have the number first.
func (d *Diff) compareLines(old, now []byte) (a, b []string, edits []lcs.Diff, first int) {
	// Split only the lines from just before the first difference to just after the last one.
	prefix, suffix := commonEnds(old, now)
	start := prefix
	for i := 0; i <= contextLines && start >= 0; i++ {
		start = bytes.LastIndexByte(old[:start], '\n')
	}
	start++
	for i := 0; i <= contextLines; i++ {
		_, rest, _ := bytes.Cut(old[len(old)-suffix:], []byte("\n"))
		suffix = len(rest)
	}
	a, cutA := splitLines(old[start : len(old)-suffix])
	b, cutB := splitLines(now[start : len(now)-suffix])
	edits = lcs.DiffLines(a, b)
	if cutA || cutB {
		d.Truncated = true
		if n := len(edits); n > 1 && (cutA && edits[n-1].End == len(a) || cutB && edits[n-1].ReplEnd == len(b)) {
			edits = edits[:n-1] // the cut itself may have caused this edit
		}
	}
	return a, b, edits, 1 + bytes.Count(old[:start], []byte("\n"))
}

// splitLines returns at most maxCompared lines with their line endings, and reports whether there
// are more.
func splitLines(v []byte) (lines []string, cut bool) {
	for line := range strings.Lines(string(v)) {
		if len(lines) == maxCompared {
			return lines, true
		}
		lines = append(lines, line)
	}
	return lines, false
}

// addHunk adds adjacent edits with their context. The lines a[0] and b[0] have the number first.
func (d *Diff) addHunk(a, b []string, edits []lcs.Diff, first, context int) {
	head, tail := edits[0], edits[len(edits)-1]
	before, after := min(context, head.Start), min(context, len(a)-tail.End)
	d.add("@", fmt.Sprintf("-%d,%d +%d,%d",
		first+head.Start-before, before+tail.End-head.Start+after, first+head.ReplStart-before, before+tail.ReplEnd-head.ReplStart+after))
	unchanged := func(lines []string) {
		for _, line := range lines {
			text, _ := plainLine(line)
			d.add(" ", text)
		}
	}
	at := head.Start - before
	for _, e := range edits {
		unchanged(a[at:e.Start])
		d.addEdit(a[e.Start:e.End], b[e.ReplStart:e.ReplEnd])
		at = e.End
	}
	unchanged(a[at : at+after])
}

// addEdit adds a run of removed lines and the lines that replace them.
func (d *Diff) addEdit(removed, added []string) {
	for side, lines := range [][]string{removed, added} {
		for i, line := range lines[:min(len(lines), maxRun)] {
			text, cut := plainLine(line)
			if i < min(len(removed), len(added)) {
				var pair [2]string
				pair, cut = linePair(removed[i], added[i])
				text = pair[side]
			}
			d.add("-+"[side:side+1], text)
			d.Truncated = d.Truncated || cut
		}
		d.Truncated = d.Truncated || len(lines) > maxRun
	}
}
