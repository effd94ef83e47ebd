package journal

import (
	"bytes"
	"cmp"
	"math/bits"
	"slices"
)

// maxFolder is how many bytes of a key determine its folders. It bounds the depth of the recursion.
const maxFolder = 256

// A claim asks for room in the table of authors for one write.
type claim struct {
	folder  []byte // of one of the write's keys, with the final slash
	rev     int64
	size    int32
	granted bool
}

func newClaim(key []byte, w *Write) claim {
	key = key[:min(len(key), maxFolder)]
	return claim{folder: key[:bytes.LastIndexByte(key, '/')+1], rev: w.Rev, size: int32(w.size())}
}

// grantClaims returns the revisions of the claims that get a part of room, in rising order.
func grantClaims(claims []claim, room int) (revs []int64) {
	if sizeOf(claims) > room {
		slices.SortFunc(claims, func(a, b claim) int { return bytes.Compare(a.folder, b.folder) })
	}
	shareRoom(claims, 0, room)

	for _, c := range claims {
		if c.granted {
			revs = append(revs, c.rev)
		}
	}
	slices.Sort(revs)
	return revs
}

func sizeOf(claims []claim) (size int) {
	for i := range claims {
		size += int(claims[i].size)
	}
	return size
}

// A group is the claims of one subfolder, or the loose claims of a folder.
type group struct {
	claims []claim
	size   int
	depth  int // the length of the subfolder's name, or 0 for loose claims
}

// shareRoom grants claims of one folder, whose name has the length depth, and returns the room that
// they take. The claims must be sorted by folder, unless they all fit.
//
// Each subfolder gets an equal share, and what a small one leaves goes to the larger ones. Only the
// largest therefore lose entries, at every level: a flood in /app/jobs/ spares /app/config/.
func shareRoom(claims []claim, depth, room int) (used int) {
	if sizeOf(claims) <= room {
		return grantFirst(claims, room)
	}

	groups := splitFolder(claims, depth)
	slices.SortStableFunc(groups, func(a, b group) int { return cmp.Compare(a.size, b.size) })
	for i, g := range groups {
		share := (room - used) / (len(groups) - i)
		if g.depth > 0 {
			used += shareRoom(g.claims, g.depth, share)
			continue
		}
		used += grantEnds(g.claims, share)
	}
	return used
}

// grantEnds gives half of room to the oldest claims, which may be settings from before a flood, and
// the rest to the newest.
func grantEnds(claims []claim, room int) (used int) {
	slices.SortFunc(claims, func(a, b claim) int { return cmp.Compare(a.rev, b.rev) })
	used = grantFirst(claims, room/2)
	slices.Reverse(claims)
	return used + grantFirst(claims, room-used)
}

func grantFirst(claims []claim, room int) (used int) {
	for i := range claims {
		if claims[i].granted || used+int(claims[i].size) > room {
			break
		}
		claims[i].granted, used = true, used+int(claims[i].size)
	}
	return used
}

// smallFolder is the number of claims below which a subfolder has no share of its own.
const smallFolder = 64

// splitFolder reorders the claims of a folder into groups. The folder's own keys are one group of loose
// claims. Small subfolders of similar size form another, so that a flood with a folder for each item
// does not get thousands of shares.
func splitFolder(claims []claim, depth int) (groups []group) {
	own := 0
	for own < len(claims) && len(claims[own].folder) == depth {
		own++
	}

	// Move the large subfolders to the end, which leaves room for the small ones after the own keys.
	pools, free := make([][]claim, bits.Len(smallFolder)), len(claims)
	place := func(list []claim, depth int) {
		free -= len(list)
		copy(claims[free:], list)
		placed := claims[free : free+len(list)]
		groups = append(groups, group{placed, sizeOf(placed), depth})
	}
	for end := len(claims); end > own; {
		folder := claims[end-1].folder
		name, start := folder[:depth+bytes.IndexByte(folder[depth:], '/')+1], end-1
		for start > own && bytes.HasPrefix(claims[start-1].folder, name) {
			start--
		}

		if n := uint(end - start); n < smallFolder {
			pools[bits.Len(n)] = append(pools[bits.Len(n)], claims[start:end]...)
		} else {
			place(claims[start:end], len(name))
		}
		end = start
	}

	for _, loose := range append(pools, claims[:own]) {
		place(loose, 0)
	}
	return groups
}
