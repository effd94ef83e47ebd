package recipes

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

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

var (
	recipesFor  = flag.Duration("recipes", 0, "how long to inject faults; 0 injects each fault once")
	recipesSeed = flag.Uint64("recipes-seed", 0, "seed of the faults; 0: a fresh one")
)

// recipeTTL is the lease TTL of the recipe clients.
const recipeTTL = 2 * time.Second

// TestRecipesUnderFaults checks the guarantees in the recipes' documentation and in correctness.md
// §3 and §4:
//
//   - Fencing tokens increase.
//   - Guarded writes come only from holders, and the number of holders stays within its limit.
//   - A handle ends before its lease can expire, even if the client was suspended.
//   - A double barrier opens only when enough participants are waiting.
//   - The counter equals the sum of the acknowledged additions.
//   - Queue items are completed, never early and never twice.
//   - All subscribers see messages in the same order.
//   - Every wait ends, and no keys remain in wait queues or after the sessions close.
//
// Clients use handles, callback APIs or HTTP, directly and through an agent. The long run adds
// clients of the last release.
func TestRecipesUnderFaults(t *testing.T) {
	slot.Parallel(t)
	seed := *recipesSeed
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("-recipes-seed=%d", seed)
	released := ""
	if *recipesFor > 0 {
		released = prereq.Released(t, "worker")
	}
	c := harness.StartCluster(t, 3)
	admin := harness.Connect(t, c.Endpoints()...)
	openBank(t, admin)
	agent := harness.StartClientAgent(t, c)
	clients := startRecipeClients(t, c, agent, released)
	for _, rc := range clients {
		harness.Eventually(t, rc.spec.Name+" is at work", func() bool {
			return strings.Contains(rc.Log(), `"event":"wrote"`)
		})
	}
	n := &nemesis{t: t, c: c, agent: agent, admin: admin, clients: clients, rng: rand.New(rand.NewPCG(seed, 1)), done: map[string]int{}, revoked: map[int64]bool{}}
	n.mu.stopped = map[*recipeClient]bool{}
	stopPatient := startPatientWaiters(t, c, agent)
	began := clock()
	n.injectFaults(time.Now().Add(*recipesFor))
	c.CatchUp(t)
	// On a slow machine, one round of faults produces too few operations to check, so inject more
	// rounds. The version of the barrier's key measures progress: each group that passes the
	// barrier writes that key at most three times.
	for round := 0; round < 10 && min(versionOf(t, admin, barrierKey), versionOf(t, admin, counterKey)/2) < 15; round++ {
		n.injectFaults(time.Now())
		c.CatchUp(t)
	}

	ended := clock()
	stopPatient()

	// After the faults stop, every wait must end and the queues must drain while the sessions are
	// still alive.
	for _, rc := range clients {
		rc.Signal(t, syscall.SIGUSR1)
	}
	for _, rc := range clients {
		requireSettled(t, rc)
	}
	count := func(prefix string) int64 {
		return harness.Get(t, admin, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly()).Count
	}
	harness.Eventually(t, "the wait queues are empty while the sessions are alive", func() bool {
		standing := count(barrierKey+"/") + count(groupKey+"/")
		for _, rule := range lineRules {
			standing += count("line/" + rule.recipe + "/")
		}
		return standing == 0
	})
	for _, rc := range clients {
		rc.Signal(t, syscall.SIGTERM)
	}
	for _, rc := range clients {
		if state := rc.Wait(t, harness.SettleTime); !state.Success() {
			t.Errorf("%s ended with %v: %s", rc.spec.Name, state, harness.Tail(rc.Log()))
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
		t.Error("too few operations for a meaningful check")
	}
}

func versionOf(t *testing.T, admin *clientv3.Client, key string) int64 {
	t.Helper()
	if kvs := harness.Get(t, admin, key).Kvs; len(kvs) > 0 {
		return kvs[0].Version
	}
	return 0
}

// requireSettled waits until each of a client's goroutines has used its recipe once more.
func requireSettled(t *testing.T, rc *recipeClient) {
	t.Helper()
	deadline := time.After(3 * harness.SettleTime)
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	turns, _ := (&worker{recipeSpec: rc.spec}).activities()
	for {
		text := rc.Log()
		if strings.Count(text, `"event":"settled"`) == len(turns) {
			return
		}
		if i := strings.Index(text, `"event":"stuck"`); i >= 0 {
			t.Fatalf("%s cannot acquire its recipe although the faults have stopped: %s",
				rc.spec.Name, harness.FirstLine(text[i:]))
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

// A recipeTurn is one period during which a client held a recipe, such as a lock, as that client
// observed it.
type recipeTurn struct {
	who, line string
	token     int64
	lease     int64
	alone     bool
	from      time.Duration   // when the acquisition returned
	alive     []time.Duration // times at which a check found the recipe still held
	// over is the time at which a check found that the client no longer held the recipe.
	over time.Duration
}

type recipeReports struct {
	turns           []*recipeTurn
	refused, failed int
	// stoppedHolding counts the clients that were suspended while holding a recipe, and that
	// checked their handle after resuming. overAfterStop counts how many of those clients found
	// that the handle had ended.
	stoppedHolding, overAfterStop int
	// zombies lists the writes that the guard rejected although the client's handle had not ended.
	zombies   []string
	sums      []int64 // values returned by additions
	doubtful  int     // additions with an unknown outcome
	work      *workReports
	progress  progress
	transfers transfers
}

func readReports(t *testing.T, clients []*recipeClient) *recipeReports {
	t.Helper()
	r := &recipeReports{work: newWorkReports(), progress: progress{}, transfers: transfers{}}
	for _, rc := range clients {
		open := map[string]*recipeTurn{}
		for line := range strings.SplitSeq(rc.Log(), "\n") {
			var e recipeEvent
			if !strings.HasPrefix(line, `{"event"`) {
				continue // skip lines that are not events, such as the SDK's log output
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
				t.Errorf("an observer went back to an earlier state: %s", line)
			}
		}
	}
	return r
}

// check verifies that the clients' reports are consistent with each other.
func (r *recipeReports) check(t *testing.T, n *nemesis) {
	t.Helper()
	r.checkOverlaps(t, n)
	for _, turn := range r.turns {
		client, _, _ := strings.Cut(turn.who, ".")
		for _, at := range turn.alive {
			if stoppedWhile(n.mu.standstills, client, turn.from, at) {
				t.Errorf("%s was stopped for longer than its TTL but its handle still held token %d", turn.who, turn.token)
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
			t.Errorf("a guarded write was rejected although the holder's handle had not ended: %s", report)
		}
	}
}
