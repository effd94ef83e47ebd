// Package columns prints a list as aligned columns, for a person who reads it on a terminal.
//
// Each column has a [Kind], which decides how it is aligned and how it gives way on a narrow
// terminal. First, prose is shortened and long lists are wrapped. If that leaves too little to read,
// those columns move to lines of their own below each row:
//
//	ID     STATUS    NODE  ENDPOINTS
//	web-1  PASSING   h1    http://10.0.0.1:8080
//	web-2  CRITICAL  h2    http://10.0.0.2:8080
//	  reason: 503 from http://10.0.0.2:8080/health: no database
//
// A name is never shortened or split, so a row of long names may be wider than the terminal.
package columns

import (
	"bufio"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/term"

	"github.com/musterhq/muster/internal/base/termescape"
)

// A Kind says what a column holds.
type Kind int

// The kinds of columns. All but Number are aligned left.
const (
	Name    Kind = iota // always shown whole
	Number              // aligned right
	Status              // coloured according to its first word
	Prose               // shortened in the middle to fit
	Excerpt             // shortened at the end, down to a few words
	Wrapped             // shown whole, but continued on further lines after a space or a comma
)

// A Table is a list with one cell in each row for each column. A column whose cells are all empty
// or "-" is not printed.
type Table struct {
	Headings []string
	// Kinds maps headings to kinds. The default is Name.
	Kinds map[string]Kind
	Rows  [][]string
}

// A Style describes a terminal.
type Style struct {
	Width int
	Color bool
}

// StyleOf returns the style of the terminal w. It honours COLUMNS, NO_COLOR and TERM=dumb.
func StyleOf(w io.Writer) Style {
	width, _ := strconv.Atoi(os.Getenv("COLUMNS"))
	if f, ok := w.(*os.File); ok && width <= 0 {
		width, _, _ = term.GetSize(int(f.Fd()))
	}
	if width <= 0 { // a serial line or a new pseudo-terminal has no size
		width = 80
	}
	return Style{Width: width, Color: os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb"}
}

// Write prints the table, or nothing if it has no rows. It escapes the cells in place.
func (t Table) Write(w io.Writer, style Style) error {
	if len(t.Rows) == 0 {
		return nil
	}
	for _, row := range t.Rows {
		for i, cell := range row {
			row[i] = termescape.Text(cell)
			if cell == absent {
				row[i] = ""
			}
		}
	}

	p := printer{out: bufio.NewWriterSize(w, 64<<10), style: style}
	p.beside, p.below = arrange(t.measure(style.Width), style.Width)
	headings := make([]string, len(t.Headings))
	for i, h := range t.Headings {
		headings[i] = strings.ToUpper(h)
	}
	p.line(headings, true)
	for _, row := range t.Rows {
		p.row(row)
	}
	return p.out.Flush()
}

// absent is printed for an empty cell, so that the eye can follow the row.
const absent = "-"

type printer struct {
	out           *bufio.Writer
	style         Style
	beside, below []column
}

func (p *printer) row(cells []string) {
	for rest := p.line(cells, true); rest != nil; {
		rest = p.line(rest, false)
	}
	for _, c := range p.below {
		label := "  " + c.heading + ": "
		room := max(p.style.Width-len(label), minFlexible)
		for rest := cells[c.index]; rest != ""; label = strings.Repeat(" ", len(label)) {
			var text string
			text, rest = c.fit(rest, room)
			p.write(label, text, "\n")
		}
	}
}

// line prints one line of a row. It returns the cells of the next line, or nil if the row is
// complete.
func (p *printer) line(cells []string, first bool) (next []string) {
	spaces := 0 // written only before more text, so that no line ends in spaces
	for i, c := range p.beside {
		text, rest := c.fit(cells[c.index], c.width)
		if rest != "" {
			if next == nil {
				next = make([]string, len(cells))
			}
			next[c.index] = rest
		}
		if text == "" && first && (c.kind != Prose || i < len(p.beside)-1) {
			text = absent
		}

		padding := max(c.width-width(text), 0)
		if c.kind == Number {
			spaces, padding = spaces+padding, 0
		}
		if text != "" {
			for ; spaces > 0; spaces-- {
				p.write(" ")
			}
			if color := p.color(c, text); color != "" {
				p.write(color, text, reset)
			} else {
				p.write(text)
			}
		}
		spaces += padding + gap
	}
	p.write("\n")
	return next
}

func (p *printer) write(texts ...string) {
	for _, s := range texts {
		_, _ = p.out.WriteString(s) // Flush reports the error
	}
}

const (
	red    = "\x1b[31m"
	green  = "\x1b[32m"
	yellow = "\x1b[33m"
	reset  = "\x1b[0m"
)

// statusColors gives a word the same colour in every list. Other words, such as "left" or "spent",
// describe an end that needs no attention.
var statusColors = []struct {
	color string
	words []string
}{
	{green, strings.Fields("passing healthy up active current valid stored")},
	{red, strings.Fields("critical down vanished lost revoked stuck unheard unreturned none error")},
	{yellow, strings.Fields(`warning degraded silent suspect starting draining maintenance changing withdrawn
		unknown expired suspended partial holding not offered earlier`)},
}

func (p *printer) color(c column, text string) string {
	if c.kind != Status || !p.style.Color {
		return ""
	}
	word, _, _ := strings.Cut(text, " ")
	for _, s := range statusColors {
		if slices.ContainsFunc(s.words, func(w string) bool { return strings.EqualFold(w, word) }) {
			return s.color
		}
	}
	return ""
}
