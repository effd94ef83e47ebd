package e2e

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// lineRule is what a recipe's line promises.
type lineRule struct {
	recipe string
	// served tells whether a key holds, by the keys that stand and their create revisions.
	served func(standing map[string]int64, key string) bool
	// many is how many may hold at once; 0: any number of those that don't want to be alone.
	many int
}

// ahead counts the keys with a lesser revision, those of one part of the line only if it is named.
func ahead(standing map[string]int64, key, part string) (n int) {
	for other, rev := range standing {
		if rev < standing[key] && strings.Contains(other, part) {
			n++
		}
	}
	return n
}

func firstOfAll(standing map[string]int64, key string) bool { return ahead(standing, key, "") == 0 }

var lineRules = []lineRule{
	{"lock", firstOfAll, 1},
	{"election", firstOfAll, 1},
	{"semaphore", func(standing map[string]int64, key string) bool { return ahead(standing, key, "") < recipePermits }, recipePermits},
	{"rwlock", func(standing map[string]int64, key string) bool {
		if strings.Contains(key, "/read/") {
			return ahead(standing, key, "/write/") == 0
		}
		return firstOfAll(standing, key)
	}, 0},
}

func ruleOf(line string) lineRule {
	i := slices.IndexFunc(lineRules, func(r lineRule) bool { return line == "line/"+r.recipe })
	return lineRules[i]
}

// checkBesides holds what the clients believed against each other: who was told
// that it held while others did, and whether so many may.
func (r *recipeReports) checkBesides(t *testing.T, n *nemesis) {
	t.Helper()
	slices.SortFunc(r.turns, func(a, b *recipeTurn) int {
		if c := strings.Compare(a.line, b.line); c != 0 {
			return c
		}
		return int(a.from - b.from)
	})
	tokens := map[int64]string{}
	var beside []*recipeTurn // earlier turns that were not over when this one began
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
		if i > 0 && rule.many == 1 && r.turns[i-1].line == turn.line && r.turns[i-1].token > turn.token {
			t.Errorf("%s: %s knew of its token %d after %s of its token %d",
				turn.line, turn.who, turn.token, r.turns[i-1].who, r.turns[i-1].token)
		}
		alone := slices.IndexFunc(beside, func(b *recipeTurn) bool { return b.alone })
		if rule.many > 0 && len(beside) >= rule.many || rule.many == 0 && (alone >= 0 || turn.alone && len(beside) > 0) {
			var others []string
			for _, b := range beside {
				others = append(others, fmt.Sprintf("%s (token %d, told %v later)", b.who, b.token, b.alive[len(b.alive)-1]-turn.from))
			}
			t.Errorf("%s: %s held with token %d (alone: %v) while others were told that they held: %s",
				turn.line, turn.who, turn.token, turn.alone, strings.Join(others, ", "))
		}
		if !n.revoked[turn.lease] { // else it learns of that with its next renewal; the guard protects until then
			beside = append(beside, turn)
		}
	}
}

// checkSums compares the counter with what was acknowledged: each addition was of one.
func (r *recipeReports) checkSums(t *testing.T, cl *clientv3.Client) {
	t.Helper()
	value := string(get(t, cl, counterKey).Kvs[0].Value)
	sum, err := strconv.Atoi(value)
	if err != nil || sum < len(r.sums) || sum > len(r.sums)+r.doubtful {
		t.Errorf("the counter is %s after %d additions and %d of which nobody knows", value, len(r.sums), r.doubtful)
	}
	slices.Sort(r.sums)
	if all := len(r.sums); len(slices.Compact(r.sums)) != all {
		t.Errorf("some of %d additions came to the same sum", all)
	}
}

// checkHistory goes through everything that ever happened in the store: each
// guarded write must be by somebody who was served, and the double barrier must
// have opened for as many as it takes, who stood before it at once.
func checkHistory(t *testing.T, c *Cluster, cl *clientv3.Client) (writes, parties int) {
	t.Helper()
	end := put(t, cl, "the end", "").Header.Revision
	lines := map[string]map[string]int64{} // create revisions of the keys that stand, by line
	last := map[string]int64{}             // token of the last guarded write, by line
	gathered := gathering{stood: map[int64][]int64{}}
	for r := range cl.Watch(watching(t), "\x00", clientv3.WithFromKey(), clientv3.WithRev(1)) {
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
	t.Fatalf("the watch of everything on %v ended", c.Endpoints())
	return writes, parties
}

// lineOf is the line that a key stands in, "line/lock" for "line/lock/7b-11"; fences stand beside theirs.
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
	if writer == "" || !rule.served(standing, writer) || rule.many == 1 && token < last[line] {
		t.Errorf("%s: revision %d is a write with token %d; in the line stood %v, the last write's token was %d",
			line, e.Kv.ModRevision, token, standing, last[line])
	}
	last[line] = token
}

// gathering is who stood before the double barrier when each of them came: by
// create revision, those of the others. Who came up to last is in an earlier party.
type gathering struct {
	stood map[int64][]int64
	last  int64
}

func (g *gathering) arrive(standing map[string]int64, rev int64) {
	for _, other := range standing {
		if other > g.last {
			g.stood[rev] = append(g.stood[rev], other)
		}
	}
}

// open takes "open 17": all up to revision 17 are let in, who came after the last party.
func (g *gathering) open(t *testing.T, state string) {
	t.Helper()
	last, err := strconv.ParseInt(strings.TrimPrefix(state, "open "), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	stood := slices.DeleteFunc(g.stood[last], func(rev int64) bool { return rev <= g.last })
	if len(stood) < partySize {
		t.Errorf("the double barrier was opened with %q when %v stood before it; it takes %d", state, stood, partySize)
	}
	for rev := range g.stood {
		if rev <= last {
			delete(g.stood, rev)
		}
	}
	g.last = last
}
