package cli

import "strings"

// nearest returns the names that word most probably misspells, shortens or extends.
func nearest(word string, names []string) (found []string) {
	const abbreviation = 3 // ranks below two typing errors
	// Two edits would turn a short word into another, such as "renew" into "reset".
	allowed := min(2, (len(word)+2)/5)

	best := abbreviation
	for _, name := range names {
		rank := abbreviation + 1
		ending, extends := strings.CutPrefix(word, name)
		extends = extends && !strings.Contains(ending, "-") // "delete-role" does not mean "delete"
		if min(len(word), len(name)) >= 3 && (extends || strings.HasPrefix(name, word)) {
			rank = abbreviation
		}
		if len(word) <= len(name)+allowed && editDistance(word, name) <= allowed {
			rank = editDistance(word, name)
		}

		if rank < best {
			best, found = rank, nil
		}
		if rank == best {
			found = append(found, name)
		}
	}
	return found
}

// editDistance counts the insertions, deletions, replacements and swaps of neighbours that turn a
// into b.
func editDistance(a, b string) int {
	d := make([][]int, len(a)+1) // d[i][j] is the distance between a[:i] and b[:j]
	for i := range d {
		d[i] = make([]int, len(b)+1)
		for j := range d[i] {
			switch {
			case i == 0 || j == 0:
				d[i][j] = i + j
			case a[i-1] == b[j-1]:
				d[i][j] = d[i-1][j-1]
			default:
				d[i][j] = 1 + min(d[i-1][j], d[i][j-1], d[i-1][j-1])
				if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
					d[i][j] = min(d[i][j], 1+d[i-2][j-2])
				}
			}
		}
	}
	return d[len(a)][len(b)]
}
