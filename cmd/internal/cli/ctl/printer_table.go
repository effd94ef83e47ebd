package ctl

import (
	"io"
	"strings"
	"unicode/utf8"

	"github.com/musterhq/muster/internal/base/termescape"
)

// writeTable draws a table with centred, upper-case headings and right-aligned cells.
func writeTable(w io.Writer, f tableForm) error {
	header, rows := f.table()
	width := make([]int, len(header))
	for i, h := range header {
		header[i] = strings.ToUpper(strings.ReplaceAll(h, "_", " "))
		width[i] = utf8.RuneCountInString(h)
	}
	for _, row := range rows {
		for i, cell := range row {
			row[i] = termescape.Text(cell)
			width[i] = max(width[i], utf8.RuneCountInString(row[i]))
		}
	}
	var b strings.Builder
	rule := func(left, middle, right string) {
		for _, n := range width {
			b.WriteString(left + strings.Repeat("─", n+2))
			left = middle
		}
		b.WriteString(right + "\n")
	}
	line := func(cells []string, before func(room int) int) {
		for i, c := range cells {
			room := width[i] - utf8.RuneCountInString(c)
			n := before(room)
			b.WriteString("│ " + strings.Repeat(" ", n) + c + strings.Repeat(" ", room-n) + " ")
		}
		b.WriteString("│\n")
	}
	rule("┌", "┬", "┐")
	line(header, func(room int) int { return room / 2 })
	if len(rows) > 0 {
		rule("├", "┼", "┤")
	}
	for _, row := range rows {
		line(row, func(room int) int { return room })
	}
	rule("└", "┴", "┘")
	_, err := io.WriteString(w, b.String())
	return err
}
