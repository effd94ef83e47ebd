package cli

import (
	"strings"

	"github.com/musterhq/muster/internal/base/typo"
)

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
		if len(word) <= len(name)+allowed && typo.Distance(word, name) <= allowed {
			rank = typo.Distance(word, name)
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
