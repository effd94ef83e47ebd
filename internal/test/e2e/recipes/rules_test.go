package recipes

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

// A lineRule describes the guarantees of a recipe's wait queue.
type lineRule struct {
	recipe string
	// served reports whether the waiter with this key currently holds the lock or other resource.
	// The parameter "standing" maps every key in the queue to its create revision.
	served func(standing map[string]int64, key string) bool
	// maxHolders limits concurrent holders. Zero allows any number of non-exclusive holders.
	maxHolders int
}

// countAhead counts the keys that were created before the given key and that contain the given
// substring.
func countAhead(standing map[string]int64, key, part string) (n int) {
	for other, rev := range standing {
		if rev < standing[key] && strings.Contains(other, part) {
			n++
		}
	}
	return n
}

func isFirst(standing map[string]int64, key string) bool { return countAhead(standing, key, "") == 0 }

var lineRules = []lineRule{
	{"lock", isFirst, 1},
	{"election", isFirst, 1},
	{"semaphore", func(standing map[string]int64, key string) bool { return countAhead(standing, key, "") < recipePermits }, recipePermits},
	{"rwlock", func(standing map[string]int64, key string) bool {
		if strings.Contains(key, "/read/") {
			return countAhead(standing, key, "/write/") == 0
		}
		return isFirst(standing, key)
	}, 0},
}

func ruleOf(line string) lineRule {
	i := slices.IndexFunc(lineRules, func(r lineRule) bool { return line == "line/"+r.recipe })
	return lineRules[i]
}

// checkOverlaps compares the clients' reports and verifies that the recipe allows every overlap
// between holders.
func (r *recipeReports) checkOverlaps(t *testing.T, n *nemesis) {
	t.Helper()
	slices.SortFunc(r.turns, func(a, b *recipeTurn) int {
		if c := strings.Compare(a.line, b.line); c != 0 {
			return c
		}
		return int(a.from - b.from)
	})
	tokens := map[int64]string{}
	// earlier turns that were still in progress when the current turn began
	var beside []*recipeTurn
	for i, turn := range r.turns {
		if other, twice := tokens[turn.token]; twice {
			t.Errorf("%s: token %d was given to %s and to %s", turn.line, turn.token, other, turn.who)
		}
		tokens[turn.token] = turn.who
		if i > 0 && r.turns[i-1].line != turn.line {
			beside = nil
		}
		beside = slices.DeleteFunc(beside, func(b *recipeTurn) bool { return len(b.alive) == 0 || b.alive[len(b.alive)-1] <= turn.from })
		rule := ruleOf(turn.line)
		if i > 0 && rule.maxHolders == 1 && r.turns[i-1].line == turn.line && r.turns[i-1].token > turn.token {
			t.Errorf("%s: %s received token %d after %s had received token %d",
				turn.line, turn.who, turn.token, r.turns[i-1].who, r.turns[i-1].token)
		}
		alone := slices.IndexFunc(beside, func(b *recipeTurn) bool { return b.alone })
		if rule.maxHolders > 0 && len(beside) >= rule.maxHolders || rule.maxHolders == 0 && (alone >= 0 || turn.alone && len(beside) > 0) {
			var others []string
			for _, b := range beside {
				others = append(others, fmt.Sprintf("%s (token %d, told %v later)", b.who, b.token, b.alive[len(b.alive)-1]-turn.from))
			}
			t.Errorf("%s: %s held with token %d (alone: %v) concurrently with these holders: %s",
				turn.line, turn.who, turn.token, turn.alone, strings.Join(others, ", "))
		}
		// Leave out a holder whose lease was revoked. It learns of the revocation only at its next
		// renewal, so it may overlap with the next holder. Until then, the guard rejects its
		// writes.
		if !n.revoked[turn.lease] {
			beside = append(beside, turn)
		}
	}
}

// checkSums compares the counter with the acknowledged increments.
func (r *recipeReports) checkSums(t *testing.T, cl *clientv3.Client) {
	t.Helper()
	value := string(harness.Get(t, cl, counterKey).Kvs[0].Value)
	sum, err := strconv.Atoi(value)
	if err != nil || sum < len(r.sums) || sum > len(r.sums)+r.doubtful {
		t.Errorf("the counter is %s after %d additions and %d with an unknown outcome", value, len(r.sums), r.doubtful)
	}
	slices.Sort(r.sums)
	if all := len(r.sums); len(slices.Compact(r.sums)) != all {
		t.Errorf("some of %d additions returned the same sum", all)
	}
}

// checkHistory replays the store's history. Each guarded write must come from a current holder, and
// the double barrier must open only when enough participants are waiting at the same time.
func checkHistory(t *testing.T, c *harness.Cluster, cl *clientv3.Client) (writes, parties int) {
	t.Helper()
	end := harness.Put(t, cl, "the end", "").Header.Revision
	lines := map[string]map[string]int64{} // create revisions of existing keys, by queue
	last := map[string]int64{}             // token of the last guarded write, by queue
	gathered := barrierHistory{stood: map[int64][]int64{}}
	for r := range cl.Watch(harness.WatchContext(t), "\x00", clientv3.WithFromKey(), clientv3.WithRev(1)) {
		if err := r.Err(); err != nil {
			t.Fatal(err)
		}
		for _, e := range r.Events {
			key := string(e.Kv.Key)
			if e.Kv.ModRevision == end {
				return writes, parties
			}
			if line, ok := strings.CutPrefix(key, "guarded/"); ok {
				writes++
				checkWrite(t, lines[line], line, e, last)
				continue
			}
			if key == barrierKey && strings.HasPrefix(string(e.Kv.Value), "open ") {
				parties++
				gathered.open(t, string(e.Kv.Value))
			}
			line := lineOf(key)
			if line == "" {
				continue
			}
			if lines[line] == nil {
				lines[line] = map[string]int64{}
			}
			if e.Type == clientv3.EventTypeDelete {
				delete(lines[line], key)
			} else {
				lines[line][key] = e.Kv.CreateRevision
			}
			if line == barrierKey && e.IsCreate() {
				gathered.arrive(lines[line], e.Kv.CreateRevision)
			}
		}
	}
	t.Fatalf("the watch of all keys on %v ended", c.Endpoints())
	return writes, parties
}

// lineOf returns the wait queue of a key, such as "line/lock" for "line/lock/7b-11". It returns ""
// for a key that is not a waiter's, such as a fence key stored next to the queue.
func lineOf(key string) string {
	parts := strings.SplitN(key, "/", 3)
	if len(parts) < 3 || parts[0] != "line" || strings.Contains(key, "\x00") {
		return ""
	}
	return parts[0] + "/" + parts[1]
}

func checkWrite(t *testing.T, standing map[string]int64, line string, e *clientv3.Event, last map[string]int64) {
	t.Helper()
	word, _, _ := strings.Cut(string(e.Kv.Value), " ")
	token, err := strconv.ParseInt(word, 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	rule, writer := ruleOf(line), ""
	for key, rev := range standing {
		if rev == token {
			writer = key
		}
	}
	if writer == "" || !rule.served(standing, writer) || rule.maxHolders == 1 && token < last[line] {
		t.Errorf("%s: revision %d is a write with token %d; the queue held %v, the last write's token was %d",
			line, e.Kv.ModRevision, token, standing, last[line])
	}
	last[line] = token
}

// barrierHistory records which participants were already waiting at each arrival at the double
// barrier. It identifies them by their create revisions. The field "last" is the revision of the
// latest arrival that belongs to an earlier group.
type barrierHistory struct {
	stood map[int64][]int64
	last  int64
}

func (g *barrierHistory) arrive(standing map[string]int64, rev int64) {
	for _, other := range standing {
		if other > g.last {
			g.stood[rev] = append(g.stood[rev], other)
		}
	}
}

// open checks that enough participants were waiting when the barrier opened. The state argument is
// the barrier's stored value. For example, "open 17" admits everyone who arrived after the previous
// group, up to and including revision 17.
func (g *barrierHistory) open(t *testing.T, state string) {
	t.Helper()
	last, err := strconv.ParseInt(strings.TrimPrefix(state, "open "), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	stood := slices.DeleteFunc(g.stood[last], func(rev int64) bool { return rev <= g.last })
	if len(stood) < partySize {
		t.Errorf("the double barrier was opened with %q while %v were waiting; it requires %d", state, stood, partySize)
	}
	for rev := range g.stood {
		if rev <= last {
			delete(g.stood, rev)
		}
	}
	g.last = last
}
