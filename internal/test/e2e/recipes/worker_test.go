package recipes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/recipes/rwlock"
	"github.com/musterhq/muster/recipes/semaphore"
	"github.com/musterhq/muster/sdk"
)

// recipeWorkerEnv names the environment variable that makes the test binary run as a client that
// uses a recipe as documented. Each client is a separate process, so that the test can suspend and
// resume it.
const recipeWorkerEnv = "MUSTER_E2E_RECIPE_WORKER"

// The styles in which a worker uses the recipes.
const (
	styleHandles = "" // the worker uses sessions and recipe handles
	// The worker uses lock.Do, election.Run, queue.Work, sdk.Update and a typed value.
	styleCalls = "calls"
	styleHTTP  = "http" // the worker uses the HTTP routes
)

// recipeSpec holds the settings that are passed in the environment variable recipeWorkerEnv. A
// worker built from the previous release reads them too.
type recipeSpec struct {
	Name, Line string
	Recipe     string // lock, election, semaphore or rwlock
	// Only a worker built from the previous release reads Endpoints. The current worker reads
	// MUSTER_ENDPOINTS.
	Endpoints []string
	TTL       time.Duration
	Style     string
	HTTP      []string // addresses of the HTTP routes
}

// A recipeEvent is one line of a worker's report on stdout.
type recipeEvent struct {
	Event string        `json:"event"`
	Who   string        `json:"who"`
	Line  string        `json:"line"`
	At    time.Duration `json:"at"` // wall-clock time
	Token int64         `json:"token,omitempty"`
	Lease int64         `json:"lease,omitempty"`
	Alone bool          `json:"alone,omitempty"` // the hold is exclusive
	Alive bool          `json:"alive,omitempty"`
	Item  string        `json:"item,omitempty"` // a queue item or a message
	Err   string        `json:"err,omitempty"`
}

// clock returns the wall-clock time, which is comparable across processes.
func clock() time.Duration { return time.Duration(time.Now().UnixNano()) }

const (
	// workersPerProcess is the number of goroutines that share one session.
	workersPerProcess = 2
	// recipePermits is the semaphore's capacity.
	recipePermits = 2
	// calmTTL is the TTL used after the faults have stopped. It outlasts the test, so expiry cannot
	// hide a key or lease that a call leaves behind.
	calmTTL = 10 * time.Minute
)

// A worker is the state of a client process. SIGUSR1 signals that the faults have stopped. Each
// goroutine then uses its recipe once more and reports the result. SIGTERM stops the process.
type worker struct {
	recipeSpec
	client *sdk.Client
	calm   context.Context

	session struct {
		sync.Mutex
		*sdk.Session
	}
	out sync.Mutex
}

func recipeWorker(spec string) int {
	w := &worker{}
	if err := json.Unmarshal([]byte(spec), &w.recipeSpec); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	calm, stop := signal.NotifyContext(context.Background(), syscall.SIGUSR1)
	defer stop()
	end := make(chan os.Signal, 1)
	signal.Notify(end, syscall.SIGTERM)
	w.calm = calm
	client, err := openFromEnv()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	w.client = client
	var wg sync.WaitGroup
	turns, observers := w.activities()
	for i, take := range turns {
		wg.Go(func() { w.work(fmt.Sprintf("%s.%d", w.Name, i), take) })
	}
	observing, stopObserving := context.WithCancel(context.Background())
	var watching sync.WaitGroup
	for _, observe := range observers {
		watching.Go(func() { observe(observing) })
	}
	wg.Wait()
	<-end
	stopObserving()
	watching.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), harness.SettleTime)
	defer cancel()
	w.session.Lock()
	defer w.session.Unlock()
	if w.session.Session != nil {
		if err := w.session.Close(ctx); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
	}
	if err := client.Close(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

func openFromEnv() (*sdk.Client, error) {
	cfg, err := sdk.ConfigFromEnv()
	if err != nil {
		return nil, err
	}
	return sdk.Open(context.Background(), cfg)
}

// activities returns the functions that the worker runs, each in its own goroutine. A turn uses a
// recipe once, and an observer only watches.
func (w *worker) activities() (turns []turn, observers []func(context.Context)) {
	holders := func(take turn) []turn { return slices.Repeat([]turn{take}, workersPerProcess) }
	switch w.Style {
	case styleCalls:
		return append(holders(w.call), w.pool(), w.transfer), append(observers, w.followLedger)
	case styleHTTP:
		return append(holders(w.holdHTTP), w.jobHTTP(), w.publishHTTP()), append(observers, w.listenHTTP)
	}
	return append(holders(w.turn), w.together()...), append(observers, w.observe, w.listen)
}

// callTTL returns the TTL for a call that grants its own lease.
func (w *worker) callTTL() time.Duration { return harness.Either(w.calm.Err() == nil, w.TTL, calmTTL) }

// violation reports a violated guarantee, which fails the test.
func (w *worker) violation(who, format string, args ...any) {
	w.report(recipeEvent{Event: "violation", Who: who, At: clock(), Err: fmt.Sprintf(format, args...)})
}

func (w *worker) report(e recipeEvent) {
	e.Line = w.Line
	line, err := json.Marshal(e)
	if err != nil {
		panic(err)
	}
	w.out.Lock()
	defer w.out.Unlock()
	fmt.Println(string(line))
}

// currentSession returns the worker's session, replacing it if it was lost.
func (w *worker) currentSession(ctx context.Context) (*sdk.Session, error) {
	w.session.Lock()
	defer w.session.Unlock()
	if s := w.session.Session; s != nil {
		if s.Err() == nil {
			return s, nil
		}
		s.Orphan() // the lost session's lease will expire
	}
	s, err := sdk.NewSession(ctx, w.client, sdk.WithTTL(w.TTL))
	w.session.Session = s
	return s, err
}

// A turn is one use of a recipe. If try is true and the recipe has a non-blocking variant, the turn
// uses that variant.
type turn func(ctx context.Context, who string, try bool) error

func (w *worker) work(who string, take turn) {
	for w.calm.Err() == nil {
		// Most turns wait until they succeed. Some time out early, and some do not wait.
		ctx, cancel := context.WithTimeout(context.Background(), time.Duration(100+rand.IntN(400))*time.Millisecond)
		if rand.IntN(4) > 0 {
			cancel()
			ctx, cancel = context.WithTimeout(context.Background(), harness.SettleTime)
		}
		began := time.Now()
		if err := take(ctx, who, rand.IntN(5) == 0); err != nil {
			if errors.Is(err, context.DeadlineExceeded) && time.Since(began) >= harness.SettleTime {
				w.violation(who, "no turn for %v: %v", harness.SettleTime, err)
			}
			w.report(recipeEvent{Event: "failed", Who: who, At: clock(), Err: err.Error()})
			harness.Pause(5 * time.Millisecond)
		}
		cancel()
	}
	w.report(recipeEvent{Event: "calm", Who: who, At: clock()})
	if w.Style != styleHandles {
		// Abandon calls at various stages. If an abandoned call left a key behind, the key would
		// block the other clients.
		for _, limit := range []time.Duration{2, 8, 32} {
			ctx, cancel := context.WithTimeout(context.Background(), rand.N(limit*time.Millisecond))
			_ = take(ctx, who, false)
			cancel()
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), harness.SettleTime)
	defer cancel()
	for {
		err := take(ctx, who, false)
		if err == nil {
			w.report(recipeEvent{Event: "settled", Who: who, At: clock()})
			return
		}
		// Retry if an earlier fault has ended the worker's session or connection.
		if !errors.Is(err, sdk.ErrSessionLost) && !errors.Is(err, errTryAgain) || ctx.Err() != nil {
			w.report(recipeEvent{Event: "stuck", Who: who, At: clock(), Err: err.Error()})
			return
		}
	}
}

// held is the interface common to all recipe handles.
type held interface {
	Context() context.Context
	Token() sdk.Token
	Guard() []sdk.Cmp
}

// acquire acquires the worker's lock, election or semaphore. The result "alone" reports whether the
// hold is exclusive.
func (w *worker) acquire(ctx context.Context, s *sdk.Session, try bool) (h held, leave func(context.Context) error, alone bool, err error) {
	switch w.Recipe {
	case "election":
		l, err := election.New(s, w.Line).Campaign(ctx, []byte(w.Name))
		if err != nil {
			return nil, nil, false, err
		}
		return l, l.Resign, true, nil
	case "semaphore":
		x := semaphore.New(s, w.Line, recipePermits)
		p, err := harness.Either(try, x.TryAcquire, x.Acquire)(ctx, 1)
		if err != nil {
			return nil, nil, false, err
		}
		return p, p.Release, false, nil
	case "rwlock":
		m := rwlock.New(s, w.Line)
		take, alone := harness.Either(try, m.TryRLock, m.RLock), false
		if rand.IntN(3) == 0 {
			take, alone = harness.Either(try, m.TryLock, m.Lock), true
		}
		l, err := take(ctx)
		if err != nil {
			return nil, nil, false, err
		}
		return l, l.Unlock, alone, nil
	}
	m := lock.NewMutex(s, w.Line)
	l, err := harness.Either(try, m.TryLock, m.Lock)(ctx)
	if err != nil {
		return nil, nil, false, err
	}
	return l, l.Unlock, true, nil
}

// isBusy reports whether err is the expected result of a non-blocking attempt on a held recipe.
func isBusy(err error) bool {
	return errors.Is(err, lock.ErrLocked) || errors.Is(err, rwlock.ErrLocked) || errors.Is(err, semaphore.ErrBusy)
}

// turn acquires, uses and releases the worker's lock, election or semaphore once.
func (w *worker) turn(ctx context.Context, who string, try bool) error {
	s, err := w.currentSession(ctx)
	if err != nil {
		return err
	}
	h, leave, alone, err := w.acquire(ctx, s, try && w.calm.Err() == nil)
	if isBusy(err) {
		return nil
	}
	if err != nil {
		return err
	}
	w.use(h, who, s.Lease(), alone)
	leaving, cancel := context.WithTimeout(context.Background(), harness.SettleTime)
	defer cancel()
	if err := leave(leaving); err != nil && !errors.Is(err, sdk.ErrSessionLost) && !errors.Is(err, sdk.ErrSessionClosed) {
		return err
	}
	return nil
}

// use makes some writes while h is held. It checks the handle before each write. Each write uses
// the handle's context and is guarded by the handle's token.
func (w *worker) use(h held, who string, lease int64, alone bool) {
	token := h.Token().Revision
	w.report(recipeEvent{Event: "held", Who: who, At: clock(), Token: token, Lease: lease, Alone: alone})
	for range 1 + rand.IntN(5)*rand.IntN(5) {
		now := clock()
		if h.Context().Err() != nil {
			w.report(recipeEvent{Event: "over", Who: who, At: now, Token: token})
			break
		}
		w.report(recipeEvent{Event: "alive", Who: who, At: now, Token: token})
		w.write(h, who, token)
		harness.Pause(time.Duration(rand.IntN(8)) * time.Millisecond)
	}
}

func (w *worker) write(h held, who string, token int64) {
	ctx, cancel := context.WithTimeout(h.Context(), 3*time.Second)
	defer cancel()
	r, err := w.client.Txn(ctx, sdk.Txn{
		If:   h.Guard(),
		Then: []sdk.Op{sdk.OpPut(guardedKey(w.Line), fmt.Appendf(nil, "%d %s", token, who))},
	})
	switch {
	case err != nil:
		w.report(recipeEvent{Event: "unwritten", Who: who, At: clock(), Token: token, Err: err.Error()})
	case !r.Succeeded:
		w.report(recipeEvent{Event: "refused", Who: who, At: clock(), Token: token, Alive: h.Context().Err() == nil})
	default:
		w.report(recipeEvent{Event: "wrote", Who: who, At: clock(), Token: token})
	}
}

func guardedKey(line string) string { return "guarded/" + line }
