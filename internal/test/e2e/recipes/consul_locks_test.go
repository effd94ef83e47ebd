package recipes

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// TestSessionLocksUnderFaults checks the guarantees in docs/reference/consul-sessions.md while
// members and agents are killed, stopped and restarted:
//
//   - Two sessions never hold one key, so a counter that only holders write loses no addition.
//   - Nobody acquires a key during the lock delay of a holder that did not release it.
//   - Every key is freed, and every session ends, after the clients have stopped.
func TestSessionLocksUnderFaults(t *testing.T) {
	if *recipesFor == 0 {
		t.Skip("sessions last at least 20 s: run make recipes-chaos")
	}
	slot.Parallel(t)
	seed := *recipesSeed
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("-recipes-seed=%d", seed)
	c := harness.StartCluster(t, 3)
	admin := harness.Connect(t, c.Endpoints()...)
	var agents []*harness.AgentHost
	clients := &sessionClients{t: t}
	for i := range 3 {
		config := fmt.Sprintf("node: {name: h%d, addr: 10.0.0.%d}\nlease: {ttl: 4s}\nfollow: %s\n", i, i+1, []string{"all", "used"}[i%2])
		a := harness.NewAgentHost(t, t.TempDir(), config)
		a.Start(t, harness.Muster, c.Endpoints()...)
		agents, clients.agents = append(agents, a), append(clients.agents, a.Consul)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var workers sync.WaitGroup
	stop := func() { cancel(); workers.Wait() }
	defer stop()
	for i := range 3 * sessionLocks {
		workers.Go(func() {
			for rng := rand.New(rand.NewPCG(seed,
				uint64(i)+2)); ctx.Err() == nil; harness.Pause(20 * time.Millisecond) {
				clients.takeTurn(ctx, rng, i%sessionLocks)
			}
		})
	}

	n := &nemesis{t: t, rng: rand.New(rand.NewPCG(seed, 1))}
	agent := func(end func(*harness.AgentHost), ms, toMS int) func() {
		return func() {
			a := agents[n.rng.IntN(len(agents))]
			end(a)
			harness.Pause(n.between(ms, toMS))
			a.Start(t, harness.Muster, c.Endpoints()...)
		}
	}
	faults := []func(){
		func() { n.kill(c.Leader(t, admin)) },
		func() { n.kill(c.Members[n.rng.IntN(len(c.Members))]) },
		func() { n.stop(c.Leader(t, admin)) },
		agent(func(a *harness.AgentHost) { a.Kill() }, 10, 500),
		agent(func(a *harness.AgentHost) { a.Kill() }, 6000, 8000), // long enough for the host to be lost
		agent(func(a *harness.AgentHost) { a.Stop(t) }, 10, 500),
	}
	injected := 0
	for until := time.Now().Add(*recipesFor); injected < len(faults) || time.Now().Before(until); injected++ {
		if injected < len(faults) {
			faults[injected]()
		} else {
			faults[n.rng.IntN(len(faults))]()
		}
		harness.Pause(n.between(300, 2000))
	}
	// An abandoned session lasts for twice its TTL, and each election starts that time again. It can
	// therefore hold a lock throughout a short run.
	cluster.Eventually(t, minSessionTurns*2*sessionTTL+harness.WaitTimeout, 200*time.Millisecond,
		"each lock has had enough turns", clients.haveEnoughTurns)
	stop()
	clients.check(admin)

	cluster.Eventually(t, 2*sessionTTL+harness.WaitTimeout, 200*time.Millisecond,
		"all sessions have ended and all keys are free", func() bool {
			for _, kv := range harness.Get(t, admin, "/muster/consul/", clientv3.WithPrefix()).Kvs {
				text := string(kv.Key) + string(kv.Value)
				if strings.Contains(text, "session") || strings.Contains(text, "delayed") {
					return false
				}
			}
			return true
		})
	t.Logf("%d faults", injected)
}

const (
	sessionLocks    = 4
	sessionTTL      = 10 * time.Second
	minSessionTurns = 3 // of each lock, for a meaningful check
)

// A sessionTurn is a period in which a session certainly held a key.
type sessionTurn struct {
	session  string
	from, to time.Time     // when the acquisition returned, and when the last guarded write was sent
	delay    time.Duration // the lock delay, or 0 if the client may have released the key
	sums     []int         // the counter's values that the holder wrote
	doubtful bool          // the outcome of the last write is unknown
}

func (turn sessionTurn) empty() bool { return len(turn.sums) == 0 }

type sessionClients struct {
	t      *testing.T
	agents []string
	mu     sync.Mutex // guards turns
	turns  [sessionLocks][]sessionTurn
}

// call sends a request to a random agent. The status is 0 if there was no response.
func (c *sessionClients) call(rng *rand.Rand, method, path, body string) (status int, answer string) {
	ctx, cancel := context.WithTimeout(c.t.Context(), 5*time.Second)
	defer cancel()
	q, err := http.NewRequestWithContext(ctx, method, "http://"+c.agents[rng.IntN(len(c.agents))]+"/v1/"+path, strings.NewReader(body))
	if err != nil {
		c.t.Error(err)
		return 0, ""
	}
	q.Close = true
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		return 0, ""
	}
	defer r.Body.Close()
	data, err := io.ReadAll(r.Body)
	if err != nil {
		return 0, ""
	}
	return r.StatusCode, string(data)
}

// insist repeats a request that may be repeated, for a while, until an agent has a result.
func (c *sessionClients) insist(rng *rand.Rand, method, path string) (status int, answer string) {
	for range 20 {
		if status, answer = c.call(rng, method, path, ""); status == http.StatusOK || status == http.StatusNotFound {
			break
		}
		harness.Pause(50 * time.Millisecond)
	}
	return status, answer
}

// takeTurn creates a session, waits for a lock, and adds to the lock's counter. It then releases
// the lock, destroys the session, or abandons it.
func (c *sessionClients) takeTurn(ctx context.Context, rng *rand.Rand, lock int) {
	turn := sessionTurn{delay: []time.Duration{0, time.Millisecond, 500 * time.Millisecond}[rng.IntN(3)]}
	_, answer := c.call(rng, "PUT", "session/create", fmt.Sprintf(`{"TTL": "%v", "LockDelay": "%v", "Behavior": %q, "Checks": %s}`,
		sessionTTL, turn.delay, []string{"release", "delete"}[rng.IntN(2)], []string{`[]`, `["serfHealth"]`}[rng.IntN(2)]))
	var created struct{ ID string }
	if json.Unmarshal([]byte(answer), &created) != nil {
		return
	}
	id, key := created.ID, fmt.Sprint("lock/", lock)
	for answer != "true" {
		if status, _ := c.call(rng, "PUT", "session/renew/"+id, ""); status == http.StatusNotFound || ctx.Err() != nil {
			return
		}
		if _, answer = c.call(rng, "PUT", "kv/"+key+"?flags=1&acquire="+id, id); answer != "true" {
			harness.Pause(50 * time.Millisecond)
		}
	}
	turn.session, turn.from = id, time.Now()
	for range 1 + rng.IntN(5) {
		if !c.add(rng, lock, &turn) {
			break
		}
	}
	switch end := rng.IntN(50); {
	case end == 0:
		c.t.Logf("a holder abandons lock %d", lock)
	case end < 25:
		turn.delay = 0
		c.call(rng, "PUT", "kv/"+key+"?release="+id, "")
		fallthrough
	default:
		c.insist(rng, "PUT", "session/destroy/"+id)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.turns[lock] = append(c.turns[lock], turn)
}

// add increments a counter in two steps, which only the lock makes safe.
func (c *sessionClients) add(rng *rand.Rand, lock int, turn *sessionTurn) bool {
	status, answer := c.insist(rng, "GET", fmt.Sprint("kv/counter/", lock, "?raw"))
	if status != http.StatusOK && status != http.StatusNotFound {
		return false
	}
	sum, _ := strconv.Atoi(answer)
	sent := time.Now()
	status, _ = c.call(rng, "PUT", "txn", fmt.Sprintf(
		`[{"KV": {"Verb": "check-session", "Key": "lock/%d", "Session": %q}}, {"KV": {"Verb": "set", "Key": "counter/%[1]d", "Value": %[3]q}}]`,
		lock, turn.session, base64.StdEncoding.EncodeToString([]byte(strconv.Itoa(sum+1)))))
	if status == http.StatusOK {
		turn.to, turn.sums = sent, append(turn.sums, sum+1)
	}
	turn.doubtful = status != http.StatusOK && status != http.StatusConflict
	return status == http.StatusOK
}

// haveEnoughTurns reports whether each lock has had minSessionTurns turns with an addition.
func (c *sessionClients) haveEnoughTurns() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !slices.ContainsFunc(c.turns[:], func(turns []sessionTurn) bool {
		return len(slices.DeleteFunc(slices.Clone(turns), sessionTurn.empty)) < minSessionTurns
	})
}

func (c *sessionClients) check(admin *clientv3.Client) {
	t := c.t
	for lock, turns := range c.turns {
		var sums []int
		doubtful := 0
		for _, turn := range turns {
			sums = append(sums, turn.sums...)
			if turn.doubtful {
				doubtful++
			}
		}
		turns = slices.DeleteFunc(turns, sessionTurn.empty)
		slices.SortFunc(turns, func(a, b sessionTurn) int { return a.from.Compare(b.from) })
		for i, next := range turns[1:] {
			if last := turns[i]; next.from.Before(last.to.Add(last.delay)) {
				t.Errorf("lock %d was acquired too early:\n%+v\n%+v", lock, last, next)
			}
		}
		slices.Sort(sums)
		acknowledged := len(sums)
		total, _ := strconv.Atoi(string(harness.Get(t, admin, fmt.Sprint("counter/", lock)).Kvs[0].Value))
		if len(slices.Compact(sums)) != acknowledged || total < acknowledged || total > acknowledged+doubtful {
			t.Errorf("counter %d is %d after %d additions and %d doubtful ones, or two holders wrote one value", lock, total, acknowledged, doubtful)
		}
		t.Logf("lock %d: %d turns, %d additions, %d doubtful", lock, len(turns), acknowledged, doubtful)
	}
}
