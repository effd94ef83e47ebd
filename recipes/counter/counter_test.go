package counter_test

import (
	"errors"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/recipes/counter"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestCounter(t *testing.T) {
	recipetest.OnEach(t, func(t *testing.T, cluster *mustertest.Cluster) {
		c := cluster.Client()
		t.Run("each addition returns a unique sum", func(t *testing.T) { sums(t, c) })
		t.Run("a failed addition changes nothing", func(t *testing.T) { refusals(t, c) })
		t.Run("a lost response does not apply an addition twice", func(t *testing.T) { lostAnswers(t, cluster, c) })
		t.Run("a lost session adds nothing", func(t *testing.T) { lostSession(t, c) })
		t.Run("the outcome is unknown if the session is lost before the response", func(t *testing.T) { inDoubt(t, cluster, c) })
	})
}

func sums(t *testing.T, c *sdk.Client) {
	const sessions, goroutines, each = 3, 3, 5
	var seen sync.Map
	var wg sync.WaitGroup
	for range sessions {
		n := counter.New(recipetest.Session(t, c), "sums")
		for range goroutines {
			wg.Go(func() {
				for range each {
					sum, err := n.Add(t.Context(), 2)
					if err != nil {
						t.Error(err)
					}
					if _, twice := seen.LoadOrStore(sum, true); twice {
						t.Errorf("two additions returned %d", sum)
					}
				}
			})
		}
	}
	wg.Wait()
	if got, err := counter.New(recipetest.Session(t, c), "sums/").Get(t.Context()); err != nil || got != 2*sessions*goroutines*each {
		t.Errorf("the sum is %d, %v; want %d", got, err, 2*sessions*goroutines*each)
	}
}

func refusals(t *testing.T, c *sdk.Client) {
	n := counter.New(recipetest.Session(t, c), "refusals")
	for _, step := range []struct{ delta, want int64 }{{math.MaxInt64, math.MaxInt64}, {-1, math.MaxInt64 - 1}, {1, math.MaxInt64}} {
		if got, err := n.Add(t.Context(), step.delta); err != nil || got != step.want {
			t.Errorf("%+d: %d, %v; want %d", step.delta, got, err, step.want)
		}
	}
	if _, err := n.Add(t.Context(), 1); !errors.Is(err, counter.ErrOverflow) {
		t.Errorf("got %v; want ErrOverflow", err)
	}
	// Add uses values written by other clients, also when it checks for overflow.
	put := func(value string) {
		t.Helper()
		if _, err := c.Put(t.Context(), "refusals", []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
	put("40")
	if got, err := n.Add(t.Context(), 2); err != nil || got != 42 {
		t.Errorf("got %d, %v; want 42", got, err)
	}
	put("many")
	if _, err := n.Add(t.Context(), 1); err == nil || !strings.Contains(err.Error(), "many") {
		t.Errorf("got %v; want an error that shows the value", err)
	}
}

func lostAnswers(t *testing.T, cluster *mustertest.Cluster, c *sdk.Client) {
	faulty, lose := recipetest.Lossy(cluster)
	n := counter.New(recipetest.Session(t, faulty), "lost answers")
	const additions = 20
	for i := range int64(additions) {
		lose.Store(int32(i % 4))
		if got, err := n.Add(t.Context(), 1); err != nil || got != i+1 {
			t.Fatalf("got %d, %v; want %d", got, err, i+1)
		}
		// Another client changes the counter and changes it back, so that the first client's
		// comparisons fail.
		if i%5 == 0 {
			other := counter.New(recipetest.Session(t, c), "lost answers")
			if _, err := other.Add(t.Context(), 7); err != nil {
				t.Fatal(err)
			}
			if _, err := other.Add(t.Context(), -7); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func lostSession(t *testing.T, c *sdk.Client) {
	s := recipetest.Session(t, c, sdk.WithTTL(time.Hour))
	n := counter.New(s, "lost session")
	if err := c.Revoke(t.Context(), s.Lease()); err != nil {
		t.Fatal(err)
	}
	if _, err := n.Add(t.Context(), 1); !errors.Is(err, sdk.ErrLeaseNotFound) || errors.Is(err, sdk.ErrUnknownOutcome) {
		t.Errorf("got %v; want ErrLeaseNotFound without ErrUnknownOutcome", err)
	}
	if got, err := n.Get(t.Context()); got != 0 || err != nil {
		t.Errorf("the sum is %d, %v", got, err)
	}
}

func inDoubt(t *testing.T, cluster *mustertest.Cluster, c *sdk.Client) {
	faulty, cut := recipetest.Cuttable(cluster)
	s := recipetest.Session(t, faulty, sdk.WithTTL(time.Hour))
	n := counter.New(s, "in doubt")
	cut.AtResponse()
	added := make(chan error)
	go func() {
		_, err := n.Add(t.Context(), 1)
		added <- err
	}()
	cut.Await()
	if err := c.Revoke(t.Context(), s.Lease()); err != nil {
		t.Fatal(err)
	}
	cut.Restore()
	if err := <-added; !errors.Is(err, sdk.ErrUnknownOutcome) {
		t.Errorf("got %v; want ErrUnknownOutcome", err)
	}
	if got, err := n.Get(t.Context()); got != 1 || err != nil {
		t.Errorf("the sum is %d, %v: the test dropped the request instead of the response", got, err)
	}
}
