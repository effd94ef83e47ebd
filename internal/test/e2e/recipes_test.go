package e2e

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	recipesFor  = flag.Duration("recipes", 0, "how long to maltreat the users of recipes; 0: each fault once")
	recipesSeed = flag.Uint64("recipes-seed", 0, "seed of the faults; 0: a fresh one")
)

// recipeTTL is the lease of the recipes' users.
const recipeTTL = 2 * time.Second

// The promises are those of the recipes' docs, and of correctness.md §3 and §4:
// tokens rise; who writes under a guard is served in the store, and beside no more
// than may be; a handle is over before its lease can end, and to a client that was
// stopped before it writes; a double barrier opens only for so many at once; the
// counter is the sum of what was acknowledged; what is put into a queue is done, not
// early and not again; messages have one order for all; every waiter ends; nothing is left in a
// line, nor after the sessions' end.
//
// Clients use handles, the calls that run a function, or HTTP, directly and through an agent. The
// long run adds clients of the last release.
func TestRecipesUnderFaults(t *testing.T) {
	seed := *recipesSeed
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("-recipes-seed=%d", seed)
	released := ""
	if *recipesFor > 0 {
		released = buildReleasedWorker(t)
	}
	c := startCluster(t, 3)
	admin := connect(t, c.Endpoints()...)
	openBank(t, admin)
	agent := startClientAgent(t, c)
	clients := startRecipeClients(t, c, agent, released)
	for _, rc := range clients {
		eventually(t, rc.spec.Name+" is at work", func() bool { return strings.Contains(rc.Log(), `"event":"wrote"`) })
	}
	n := &nemesis{t: t, c: c, agent: agent, admin: admin, clients: clients, rng: rand.New(rand.NewPCG(seed, 1)), done: map[string]int{}, revoked: map[int64]bool{}}
	n.mu.stopped = map[*recipeClient]bool{}
	stopPatient := startPatientWaiters(t, c, agent)
	began := clock()
	n.inflict(time.Now().Add(*recipesFor))
	c.CatchUp(t)
	// On a slow machine one round of faults leaves too little to check. A party writes the barrier's key three times at most.
	for round := 0; round < 10 && min(versionOf(t, admin, barrierKey), versionOf(t, admin, counterKey)/2) < 15; round++ {
		n.inflict(time.Now())
		c.CatchUp(t)
	}

	ended := clock()
	stopPatient()

	// Faults have stopped: every waiter ends, and while the sessions live on
	// nothing is left in the lines.
	for _, rc := range clients {
		rc.signal(t, syscall.SIGUSR1)
	}
	for _, rc := range clients {
		requireSettled(t, rc)
	}
	count := func(prefix string) int64 {
		return get(t, admin, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly()).Count
	}
	eventually(t, "the lines are empty while the sessions live on", func() bool {
		standing := count(barrierKey+"/") + count(groupKey+"/")
		for _, rule := range lineRules {
			standing += count("line/" + rule.recipe + "/")
		}
		return standing == 0
	})
	for _, rc := range clients {
		rc.signal(t, syscall.SIGTERM)
	}
	for _, rc := range clients {
		if state := rc.wait(t, settleTime); !state.Success() {
			t.Errorf("%s ended with %v: %s", rc.spec.Name, state, tail(rc.Log()))
		}
	}
	told := readReports(t, clients)
	for _, id := range drain(t, c, admin) {
		told.work.add(t, recipeEvent{Event: "done", Who: "the test", Item: id})
	}
	requireNoLeftovers(t, admin)

	told.check(t, n)
	told.progress.check(t, began, ended)
	told.work.check(t, admin)
	told.checkSums(t, admin)
	told.transfers.check(t, admin)
	writes, parties := checkHistory(t, c, admin)
	t.Logf("%d turns, %d guarded writes, %d refused, %d waits failed, %d of %d stopped clients found their handle over; %d additions, %d parties; faults:\n%v",
		len(told.turns), writes, told.refused, told.failed, told.overAfterStop, told.stoppedHolding, len(told.sums), parties, n)
	if len(told.turns) < 20 || writes < 50 || len(n.mu.standstills) == 0 || len(told.sums) < 20 || parties < 5 {
		t.Error("that is too little to have proved anything")
	}
}

func versionOf(t *testing.T, admin *clientv3.Client, key string) int64 {
	t.Helper()
	if kvs := get(t, admin, key).Kvs; len(kvs) > 0 {
		return kvs[0].Version
	}
	return 0
}

// requireSettled waits until all of a client's goroutines have had one more turn.
func requireSettled(t *testing.T, rc *recipeClient) {
	t.Helper()
	deadline := time.After(3 * settleTime)
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	turns, _ := (&worker{recipeSpec: rc.spec}).activities()
	for {
		text := rc.Log()
		if strings.Count(text, `"event":"settled"`) == len(turns) {
			return
		}
		if i := strings.Index(text, `"event":"stuck"`); i >= 0 {
			t.Fatalf("%s can't get a turn though faults have stopped: %s", rc.spec.Name, firstLine(text[i:]))
		}
		select {
		case <-tick.C:
		case <-rc.Done:
			t.Fatalf("%s has ended: %v", rc.spec.Name, rc.Cmd.ProcessState)
		case <-deadline:
			t.Fatalf("%s still waits though faults have stopped", rc.spec.Name)
		}
	}
}

// recipeTurn is one holder's time at the front, as it was told.
type recipeTurn struct {
	who, line string
	token     int64
	lease     int64
	alone     bool
	from      time.Duration   // when it knew
	alive     []time.Duration // when it looked and was told that it still held
	over      time.Duration   // when it looked and was told that it did not
}

type recipeReports struct {
	turns           []*recipeTurn
	refused, failed int
	// Of the clients that were stopped while they held: those that looked
	// afterwards, and those that were then told that it was over.
	stoppedHolding, overAfterStop int
	zombies                       []string // guard refused a holder that took itself for one
	sums                          []int64  // that additions came to
	doubtful                      int      // additions of which nobody knows
	work                          *workReports
	progress                      progress
	transfers                     transfers
}

func readReports(t *testing.T, clients []*recipeClient) *recipeReports {
	t.Helper()
	r := &recipeReports{work: newWorkReports(), progress: progress{}, transfers: transfers{}}
	for _, rc := range clients {
		open := map[string]*recipeTurn{}
		for _, line := range strings.Split(rc.Log(), "\n") {
			var e recipeEvent
			if !strings.HasPrefix(line, `{"event"`) {
				continue // the SDK's own log
			}
			if err := json.Unmarshal([]byte(line), &e); err != nil {
				t.Fatalf("%s reports %q: %v", rc.spec.Name, line, err)
			}
			r.work.add(t, e)
			r.progress.add(e)
			r.transfers.add(e)
			turn := open[e.Who]
			switch e.Event {
			case "held":
				turn = &recipeTurn{who: e.Who, line: e.Line, token: e.Token, lease: e.Lease, alone: e.Alone, from: e.At}
				open[e.Who], r.turns = turn, append(r.turns, turn)
			case "alive":
				turn.alive = append(turn.alive, e.At)
			case "over":
				turn.over = e.At
			case "refused":
				r.refused++
				if e.Alive {
					r.zombies = append(r.zombies, fmt.Sprintf("%x %s", turn.lease, line))
				}
			case "failed":
				r.failed++
			case "added":
				r.sums = append(r.sums, e.Token)
			case "perhaps added":
				r.doubtful++
			case "violation":
				t.Errorf("%s: %s", e.Who, e.Err)
			case "went back":
				t.Errorf("an observer was told of something earlier again: %s", line)
			}
		}
	}
	return r
}

// check holds what the clients believed against each other.
func (r *recipeReports) check(t *testing.T, n *nemesis) {
	t.Helper()
	r.checkBesides(t, n)
	for _, turn := range r.turns {
		client, _, _ := strings.Cut(turn.who, ".")
		for _, at := range turn.alive {
			if stoppedWhile(n.mu.standstills, client, turn.from, at) {
				t.Errorf("%s was stopped for longer than its TTL and then told that it still held token %d", turn.who, turn.token)
			}
		}
		for _, s := range n.mu.standstills {
			if s.name == client && turn.from < s.from && turn.over >= s.to {
				r.overAfterStop++
			}
			if s.name == client && turn.from < s.from && (turn.over >= s.to || len(turn.alive) > 0 && turn.alive[len(turn.alive)-1] > s.to) {
				r.stoppedHolding++
			}
		}
	}
	for _, z := range r.zombies {
		lease, report, _ := strings.Cut(z, " ")
		if id, err := strconv.ParseInt(lease, 16, 64); err != nil || !n.revoked[id] {
			t.Errorf("a guarded write was refused to a holder whose handle was not over: %s", report)
		}
	}
}
