package replay

import (
	"slices"

	"github.com/musterhq/muster/core/machine"
)

// Checks counts the hash checks in the replayed log. The leader of a cluster with several members
// logs its state's hash once a second, and most segments end with the hash of the member that the
// runner followed.
type Checks struct {
	Matched int
	// Outvoted counts the checks of members whose own state turned out to be wrong.
	Outvoted int
	// Disputed counts the segments whose hash differs, in a cluster with several members. The
	// followed member may have diverged, so the checks in the log decide.
	Disputed int
	// Skipped counts the checks that refer to an entry before the base, or whose hash an earlier
	// release defined differently.
	Skipped int
}

func (c *Checks) add(other Checks) {
	c.Matched += other.Matched
	c.Outvoted += other.Outvoted
	c.Disputed += other.Disputed
	c.Skipped += other.Skipped
}

// hashWindow is how many entries a check may lag behind the entry that it refers to. A machine
// remembers far fewer, and silently skips the checks of a leader whose applier lags under load.
const hashWindow = 1 << 20

// A checker compares the replayed state with the hashes in the log.
//
// A differing hash does not prove that the replay is wrong, because the leader may be. The mismatch
// is therefore a doubt until the log settles it: by a verdict of the majority, or by another
// leader's matching hash.
type checker struct {
	Checks
	first, last uint64   // the indexes of the base and of the last entry
	hashes      []uint64 // a ring of the hashes after each entry
	doubts      []doubt  // in log order
	outvoted    []uint64 // members that a verdict found wrong
}

// A doubt is a hash check that differed.
type doubt struct {
	index, leader uint64
	mark          bool // it came from the end of a segment, not from the log
}

// record notes the hash after the entry at index. Indexes must be consecutive.
func (c *checker) record(index, hash uint64) {
	c.last = index
	if len(c.hashes) == 0 {
		c.first = index
	}
	if len(c.hashes) < hashWindow {
		c.hashes = append(c.hashes, hash)
	} else {
		c.hashes[(index-c.first)%hashWindow] = hash
	}
}

func (c *checker) hashAt(index uint64) (hash uint64, known bool) {
	if index < c.first || index > c.last || c.last-index >= hashWindow {
		return 0, false
	}
	return c.hashes[(index-c.first)%hashWindow], true
}

// compare handles a HashCheck or a HashVerdict. It returns false if the majority of the members had
// another state than the replay.
func (c *checker) compare(cmd machine.Command) (ok bool) {
	v, comparable, err := machine.ParseVerdict(cmd.Body)
	if err != nil || v.Undecided {
		return true
	}
	own, known := c.hashAt(v.Index)
	known = known && comparable
	switch {
	case cmd.Kind == machine.HashVerdict:
		if known && own != v.Hash {
			c.doubts = append(c.doubts, doubt{index: v.Index})
			return false
		}
		c.outvoted = append(c.outvoted, v.Diverged...)
		c.settle(func(d doubt) bool { return slices.Contains(v.Diverged, d.leader) })
	case !known:
		c.Skipped++
	case slices.Contains(c.outvoted, cmd.Member):
		c.Outvoted++
	case own != v.Hash:
		c.doubts = append(c.doubts, doubt{index: v.Index, leader: cmd.Member})
	default:
		c.Matched++
		c.settle(func(d doubt) bool { return d.leader != cmd.Member })
	}
	return true
}

// compareMark handles the check at the end of a segment, which is the last recorded entry. The
// argument sole is the cluster's only member, or 0 if it has several. The result reports a match.
//
// A match never settles a doubt from the log: the base usually comes from the followed member, so
// the two agree even if that member has diverged.
func (c *checker) compareMark(check []byte, sole uint64) (matched bool) {
	own, _ := c.hashAt(c.last)
	switch v, comparable, err := machine.ParseVerdict(check); {
	case err != nil || !comparable:
		c.Skipped++
	case v.Hash == own:
		c.Matched++
		c.settle(func(d doubt) bool { return d.mark })
		return true
	case sole == 0:
		c.Disputed++
	default:
		c.doubts = append(c.doubts, doubt{c.last, sole, true})
	}
	return false
}

// settle drops the doubts for which the leader was at fault.
func (c *checker) settle(leaderWrong func(doubt) bool) {
	before := len(c.doubts)
	c.doubts = slices.DeleteFunc(c.doubts, leaderWrong)
	c.Outvoted += before - len(c.doubts)
}
