package upgrade

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/sdk"
)

// A contender is one kind of client of a lock or an election.
type contender struct {
	name    string
	acquire acquireFunc
}

// checkLockPairs makes each kind of client wait for each other kind. old is the last release's
// binary, whose ctl also stands for its Go packages.
func checkLockPairs(t *testing.T, old string) {
	c := harness.NewCluster(t, 2)
	c.Members[1].Program = old
	c.StartAll(t)
	member, oldMember := c.Members[0], c.Members[1]
	c.Members = c.Members[:1]
	agent, etcd := harness.StartClientAgent(t, c), harness.Connect(t, member.Client)
	client := harness.Must[*sdk.Client](t)(sdk.Open(t.Context(), sdk.Config{Endpoints: c.Endpoints()}))
	t.Cleanup(func() { client.Close() })
	endpoint := "--endpoints=" + member.Client
	contenders := []contender{
		{name: "Go", acquire: acquireInGo(client)},
		{name: "ctl", acquire: acquireByCommand(harness.Muster, "ctl", endpoint)},
		{name: "a member's service", acquire: acquireByService(etcd)},
		{name: "an agent's service", acquire: acquireByService(harness.Connect(t, agent.Etcd))},
		{name: "HTTP", acquire: acquireOverHTTP(member.URL(member.Client))},
		{name: "etcd's Go client", acquire: acquireWithEtcd(etcd)},
		{name: "etcdctl", acquire: acquireByCommand(prereq.Program(t, "etcdctl"), endpoint)},
		{name: "the released ctl", acquire: acquireByCommand(old, "ctl", endpoint)},
		{name: "the released service", acquire: acquireByService(harness.Connect(t, oldMember.Client))},
	}
	var names sync.WaitGroup // they mostly wait, so they share one slot
	defer names.Wait()
	for _, verb := range []string{"lock", "elect"} {
		for _, form := range []string{"%s-plain", "/%s-leading", "/%s-trailing/"} {
			name := fmt.Sprintf(form, verb)
			names.Go(func() {
				t.Run(strings.Trim(name, "/"), func(t *testing.T) {
					takeTurns(t, etcd, election.NewObserver(client, name), claim{verb, name}, everyPair(contenders))
				})
			})
		}
	}
}

// everyPair returns a sequence in which each contender directly follows each, including itself.
func everyPair(all []contender) (sequence []contender) {
	for i, a := range all {
		sequence = append(sequence, a)
		for _, b := range all[i+1:] {
			sequence = append(sequence, a, b)
		}
	}
	return append(sequence, all[0])
}

// takeTurns starts each contender while the previous one is the holder.
func takeTurns(t *testing.T, cl *clientv3.Client, observer *election.Observer, c claim, sequence []contender) {
	ctx := harness.Within(t, 5*time.Minute)
	awaitKeys := func(n int64) (r *clientv3.GetResponse) {
		harness.Eventually(t, fmt.Sprint(c.name, " has ", n, " keys"), func() bool {
			r = harness.Must[*clientv3.GetResponse](t)(cl.Get(ctx,
				strings.TrimSuffix(c.name, "/")+"/", clientv3.WithPrefix()))
			return r.Count == n
		})
		return r
	}
	holder := sequence[0]
	release := harness.Must[func() error](t)(holder.acquire(ctx, c))
	for _, next := range sequence[1:] {
		key := string(awaitKeys(1).Kvs[0].Key)
		if l, _, err := observer.Leader(ctx); err != nil || l.Key != key {
			t.Errorf("%s holds %q, but an observer sees %q, %v", holder.name, key, l.Key, err)
		}
		releaseHolder, acquired := release, make(chan struct{})
		var err error
		go func() {
			defer close(acquired)
			release, err = next.acquire(ctx, c)
		}()
		awaitKeys(2)
		if overlaps(acquired) {
			t.Errorf("%s, then %s: both hold", holder.name, next.name)
		}
		if err := releaseHolder(); err != nil {
			t.Fatalf("%s: %v", holder.name, err)
		}
		<-acquired
		if err != nil {
			t.Fatalf("%s, then %s: %v", holder.name, next.name, err)
		}
		holder = next
	}
	if err := release(); err != nil {
		t.Error(err)
	}
}

// overlaps reports whether a client that has written its key acquires the lock without its turn.
func overlaps(acquired <-chan struct{}) bool {
	select {
	case <-acquired:
		return true
	case <-time.After(25 * time.Millisecond):
		return false
	}
}
