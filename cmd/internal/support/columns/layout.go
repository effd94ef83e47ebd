package columns

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/rivo/uniseg"
)

const (
	gap = 2 // between columns
	// minProse is the least width to which a column of prose is shortened.
	minProse = 48
	// minFlexible is the least width to which other text is shortened or wrapped.
	minFlexible = 16
	// ellipsis is ASCII, because terminals disagree about the width of "…".
	ellipsis = "..."
)

type column struct {
	index   int // in a row
	heading string
	kind    Kind
	// The column needs at least the width least, and could use most. arrange sets width.
	least, most, width int
}

func (c column) flexible() bool { return c.kind == Prose || c.kind == Excerpt || c.kind == Wrapped }

// measure returns the columns that have any content.
func (t Table) measure(terminalWidth int) (columns []column) {
	for i, heading := range t.Headings {
		c := column{index: i, heading: heading, kind: t.Kinds[heading]}
		used := false
		for _, row := range t.Rows {
			used = used || row[i] != ""
			n := width(row[i])
			// One enormous name must not pad every other row to its length.
			if c.flexible() || n <= max(terminalWidth, 80) {
				c.most = max(c.most, n)
			}
			for rest := row[i]; c.kind == Wrapped && n > c.least && rest != ""; {
				var word string
				word, rest = cutWord(rest)
				c.least = max(c.least, width(strings.TrimRight(word, " ")))
			}
		}

		c.most = max(c.most, len(heading))
		switch c.kind {
		case Prose:
			c.least = min(c.most, minProse)
		case Excerpt, Wrapped:
			c.least = max(c.least, len(heading), min(c.most, minFlexible))
		default:
			c.least = c.most
		}
		if used {
			columns = append(columns, c)
		}
	}
	return columns
}

// arrange decides which columns stand side by side and how wide they are, and which move below
// each row.
func arrange(columns []column, terminalWidth int) (beside, below []column) {
	spare := terminalWidth + gap
	for _, c := range columns {
		spare -= c.least + gap
	}
	for _, c := range slices.Backward(columns) {
		if spare < 0 && c.flexible() {
			spare += c.least + gap
			below = slices.Insert(below, 0, c)
		} else {
			c.width = c.least
			beside = slices.Insert(beside, 0, c)
		}
	}

	for grown := true; grown; { // share the spare room evenly
		grown = false
		for i := range beside {
			if c := &beside[i]; spare > 0 && c.width < c.most {
				c.width, spare, grown = c.width+1, spare-1, true
			}
		}
	}
	return beside, below
}

// fit returns what a line with the given room shows of a cell, and what is left for further lines.
func (c column) fit(cell string, room int) (text, rest string) {
	switch {
	case !c.flexible() || width(cell) <= room:
		return cell, ""
	case c.kind == Excerpt:
		return head(cell, room-len(ellipsis)) + ellipsis, ""
	case c.kind == Prose: // an error's cause comes last
		start := head(cell, (room-len(ellipsis))/2)
		return start + ellipsis + tail(cell, room-len(ellipsis)-width(start)), ""
	}

	word, rest := cutWord(cell)
	for used := width(word); rest != ""; {
		word, after := cutWord(rest)
		if used+width(strings.TrimRight(word, " ")) > room {
			break
		}
		used, rest = used+width(word), after
	}
	return strings.TrimRight(cell[:len(cell)-len(rest)], " "), rest
}

// cutWord cuts s at the first place where a line may end.
func cutWord(s string) (word, rest string) {
	i := strings.IndexAny(s, " ,")
	if i < 0 {
		return s, ""
	}
	rest = strings.TrimLeft(s[i+1:], " ")
	return s[:len(s)-len(rest)], rest
}

// head returns as much of the start of s as fits in the given room.
func head(s string, room int) string {
	rest := s
	for state := -1; rest != ""; {
		_, after, n, next := uniseg.FirstGraphemeClusterInString(rest, state)
		if room -= n; room < 0 {
			break
		}
		rest, state = after, next
	}
	return strings.TrimRight(s[:len(s)-len(rest)], " ")
}

// tail returns as much of the end of s as fits in the given room.
func tail(s string, room int) string {
	for excess, state := width(s)-room, -1; excess > 0 && s != ""; {
		var n int
		_, s, n, state = uniseg.FirstGraphemeClusterInString(s, state)
		excess -= n
	}
	return strings.TrimLeft(s, " ")
}

// width returns the number of terminal cells that s takes. s has no control characters.
func width(s string) int {
	for i := range len(s) {
		if s[i] >= utf8.RuneSelf {
			return uniseg.StringWidth(s)
		}
	}
	return len(s)
}
