// Package onelevel plans the reads that list one level of a folder through etcd's API, at a cost
// that follows the entries shown and not the keys below them.
//
// A read of an earlier revision examines its whole range, so a listing cannot jump from subfolder
// to subfolder at one revision. [Split] therefore only looks for the large subfolders, and divides
// the range around them. The caller then reads all parts in one transaction, and asks for just one
// key of each subfolder. The parts cover the whole range, so the result is exact even if the keys
// have changed since. If there are more than [PartsPerTxn] parts, further transactions read at the
// revision of the first. If that is no longer current, the member examines their keys, but still
// sends only one of each subfolder.
package onelevel

import (
	"strings"

	"github.com/musterhq/muster/internal/base/interval"
)

// PartsPerTxn is the number of ranges that a member accepts in one transaction by default.
const PartsPerTxn = 3 * 128

const (
	minPage    = 4       // keys in the page that follows a subfolder
	minFolder  = 32      // keys that make a subfolder worth a part of its own
	maxFolders = 1 << 16 // in one plan
	// wasteShare limits a search that finds nothing to this fraction of the cost of a full read.
	wasteShare = 32
)

// A Page holds the first keys of a range, in order.
type Page struct {
	Keys  []string
	Count int64 // of all keys in the range
}

// A Part is a range of keys. As in etcd's API, the End "\x00" selects all later keys.
type Part struct {
	Key, End string
	// InFolder is set if all keys are below one subfolder. A key that has the subfolder's own name
	// belongs to the previous part.
	InFolder bool
}

const noEnd = "\x00"

// A Level describes a listing. A subfolder's name is Prefix, followed by the rest of a key up to and
// including the first Separator, which must not be empty.
type Level struct {
	Prefix, Separator string
	// RequestCost is the number of keys that take as long to read as one more page takes to request.
	RequestCost int64
}

// folderOf returns the subfolder that holds key, or "".
func (l Level) folderOf(key string) string {
	i := strings.Index(key[len(l.Prefix):], l.Separator)
	if i < 0 {
		return ""
	}
	return key[:len(l.Prefix)+i+len(l.Separator)]
}

// Split divides whole, whose keys must have the level's prefix, into adjacent parts. It gets the
// first page of whole. The function next returns a page of the keys from a given one to the end of
// whole, or false to end the search.
func (l Level) Split(whole Part, page Page, next func(from string, limit int64) (Page, bool)) []Part {
	s := splitter{Level: l, rest: whole, credit: page.Count / wasteShare}
	for limit := int64(minPage); len(page.Keys) > 0; {
		last, read := s.addFolders(page.Keys)
		unread := page.Count - int64(len(page.Keys))
		from := page.Keys[len(page.Keys)-1] + "\x00"
		if last != "" {
			from = s.endOf(last)
		}

		// A subfolder that looks large is worth one request more than the credit allows.
		cost, promising := l.RequestCost+limit, read >= minFolder && s.credit >= 0
		more := unread > 0 && from != whole.End && len(s.parts) < 2*maxFolders && (s.credit >= cost || promising)
		if more {
			page, more = next(from, limit)
		}
		if !more {
			if last != "" && read+unread >= minFolder {
				s.add(last, 0)
			}
			break
		}

		skipped := max(0, unread-page.Count)
		s.credit -= cost
		limit *= 2
		if last != "" && read+skipped >= minFolder {
			s.add(last, read+skipped)
			limit = minPage
		}
	}

	if s.rest.Key != s.rest.End || len(s.parts) == 0 {
		s.parts = append(s.parts, s.rest)
	}
	return s.parts
}

// A splitter holds the state of Split.
type splitter struct {
	Level
	parts  []Part
	rest   Part  // what follows the parts
	credit int64 // what the search may still cost, in keys
}

// addFolders adds the large subfolders that end within keys. It returns the subfolder of the last
// key, or "", and how many of the keys it holds.
func (s *splitter) addFolders(keys []string) (last string, n int64) {
	for _, key := range keys {
		folder := s.folderOf(key)
		if folder != last {
			if n >= minFolder {
				s.add(last, n)
			}
			last, n = folder, 0
		}
		if folder != "" {
			n++
		}
	}
	return last, n
}

// endOf returns the end of the part of a folder that is in the range.
func (s *splitter) endOf(folder string) string {
	end, bounded := interval.Prefix([]byte(folder)).End()
	if !bounded || (s.rest.End != noEnd && s.rest.End < end) {
		return s.rest.End
	}
	return end
}

// add gives a subfolder its own part, after one for the keys before it. The keys that this
// saves pay for more of the search.
func (s *splitter) add(folder string, keys int64) {
	if len(s.parts) >= 2*maxFolders {
		return
	}
	s.credit += keys
	inside := Part{Key: max(s.rest.Key, folder+"\x00"), End: s.endOf(folder), InFolder: true}
	if s.rest.Key < inside.Key {
		s.parts = append(s.parts, Part{Key: s.rest.Key, End: inside.Key})
	}
	s.parts, s.rest.Key = append(s.parts, inside), inside.End
}
