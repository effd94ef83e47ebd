package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/test/e2e/testdata/publisher/pubload"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// A publishLoad is a program that publishes with package pubload. Its output has a line for each call.
type publishLoad struct {
	name string
	out  *program.Output
	stop func()
	// mayStarve is set while the load makes conditional writes, and others use the append command.
	mayStarve bool
}

func startPublishLoad(t *testing.T, name string, goroutines int, client *sdk.Client) *publishLoad {
	l := &publishLoad{name: name, out: program.NewOutput()}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { pubload.Run(ctx, client, name, goroutines, l.out) })
	l.stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(l.stop)
	return l
}

// releasedLoad names the load that is built with the last release's packages.
const releasedLoad = "released"

func startReleasedLoad(t *testing.T, binary string, endpoints ...string) *publishLoad {
	l := &publishLoad{name: releasedLoad, out: program.NewOutput()}
	p := start(t, l.out, "", nil, binary, append([]string{l.name}, endpoints...)...)
	l.stop = func() {
		p.Signal(t, syscall.SIGTERM)
		p.Wait(t, settleTime)
	}
	return l
}

// awaitPublications waits until each load that cannot starve has had more calls acknowledged.
func awaitPublications(t *testing.T, loads []*publishLoad) {
	t.Helper()
	fed := slices.DeleteFunc(slices.Clone(loads), func(l *publishLoad) bool { return l.mayStarve })
	awaitResults(t, fed, pubload.Published)
}

func awaitResults(t *testing.T, loads []*publishLoad, result string) {
	t.Helper()
	var from []int
	for _, l := range loads {
		from = append(from, len(l.out.String()))
	}
	for i, l := range loads {
		cluster.Eventually(t, settleTime, 50*time.Millisecond, "calls of "+l.name+" are "+result, func() bool {
			return strings.Count(l.out.String()[from[i]:], "call "+result) >= 5
		})
	}
}

// A restorePeriod lasts from a backup until the cluster runs from it. The restore undoes its writes.
type restorePeriod struct{ from, to int64 }

// checkPublications stops the loads, and compares the results of their calls with the topic: the
// messages of an acknowledged call appear once under their numbers, those of a failed call never, and
// those of an abandoned call together or not at all. It returns the number of calls with each result.
func checkPublications(t *testing.T, c *sdk.Client, loads []*publishLoad, restores []restorePeriod) map[string]int {
	t.Helper()
	var starved []*publishLoad
	for _, l := range loads {
		if l.mayStarve {
			starved = append(starved, l)
		} else {
			l.stop()
		}
	}
	awaitResults(t, starved, pubload.Published) // they recover once the topic is quiet
	for _, l := range starved {
		l.stop()
	}

	found, prefix := map[string][]int64{}, pubload.Topic+"/log/"
	log := must[sdk.GetResult](t)(c.Get(within(t, settleTime), prefix, sdk.WithPrefix()))
	for i, kv := range log.KVs {
		if !strings.HasPrefix(kv.Key, fmt.Sprintf("%s%016x-", prefix, i+1)) {
			t.Fatalf("message %d has the key %s", i+1, kv.Key)
		}
		found[string(kv.Value)] = append(found[string(kv.Value)], int64(i+1))
	}

	counts := map[string]int{}
	for _, l := range loads {
		for line := range strings.Lines(l.out.String()) {
			var result, call string
			var messages, last, began, ended int64
			_, err := fmt.Sscanf(line, pubload.Format, &result, &call, &messages, &last, &began, &ended)
			if err != nil {
				continue // a line of the SDK's log
			}
			if slices.ContainsFunc(restores, func(r restorePeriod) bool { return began < r.to && ended > r.from }) {
				continue
			}
			counts[result]++

			var got, want []int64
			for i := range messages {
				got = append(got, found[pubload.Value(call, i)]...)
			}
			if result == pubload.Unresolved && l.name != releasedLoad {
				t.Fatalf("this call did not determine its outcome: %s", line)
			}
			if (result == pubload.Abandoned || result == pubload.Unresolved) && len(got) > 0 {
				last = got[len(got)-1]
			}
			for seq := last - messages + 1; last > 0 && seq <= last; seq++ {
				want = append(want, seq)
			}
			if !slices.Equal(got, want) {
				t.Fatalf("the messages of this call have the numbers %v: %s", got, line)
			}
		}
	}
	return counts
}

// appendRequests returns the number of requests that the members have received on append streams.
func appendRequests(t *testing.T, c *Cluster) float64 {
	return requestsByMethod(t, c.Endpoints())["Append"]
}

// awaitAppends waits until publishers use the append command, not only ask whether it exists.
func awaitAppends(t *testing.T, c *Cluster) {
	t.Helper()
	before := appendRequests(t, c)
	eventually(t, "the publishers use the append command", func() bool { return appendRequests(t, c) > before+100 })
}

// A publishSite is a cluster with programs that publish directly, through an agent and through a proxy.
type publishSite struct {
	*Cluster
	t        *testing.T
	admin    *clientv3.Client
	agent    *clientAgent
	balancer *cluster.Proxy
	loads    []*publishLoad
	restores []restorePeriod
	injected int
}

func startPublishSite(t *testing.T, env ...string) *publishSite {
	c := newCluster(t, 3)
	for _, m := range c.Members {
		m.Env = env
	}
	c.StartAll(t)
	s := &publishSite{Cluster: c, t: t, admin: connect(t, c.Endpoints()...)}
	s.agent, s.balancer = startClientAgent(t, c), cluster.StartProxy(t, c.Endpoints()[0])
	s.loads = []*publishLoad{
		startPublishLoad(t, "shared", 8, sdkClient(t, nil, c.Endpoints()...)),
		startPublishLoad(t, "single", 1, sdkClient(t, nil, c.Endpoints()...)),
		startPublishLoad(t, "relayed", 2, sdkClient(t, nil, s.agent.etcd)),
		startPublishLoad(t, "proxied", 2, sdkClient(t, nil, s.balancer.Endpoints...)),
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("last output of the agent:\n%s", tail(s.agent.Log()))
			for _, l := range s.loads {
				t.Logf("last calls of %s:\n%s", l.name, tail(l.out.String()))
			}
		}
	})
	return s
}

// inject injects each fault once, and then in turn until the duration has passed.
func (s *publishSite) inject(d time.Duration, faults ...func()) {
	for i, until := 0, time.Now().Add(d); i < len(faults) || time.Now().Before(until); i++ {
		faults[i%len(faults)]()
		awaitPublications(s.t, s.loads)
		s.injected++
	}
}

func (s *publishSite) anyMember() *Member { return s.Members[rand.IntN(len(s.Members))] }

func (s *publishSite) kill(m *Member) {
	m.Kill()
	if m != s.Members[0] { // the proxy's only member
		awaitPublications(s.t, s.loads)
	}
	m.Start(s.t)
}

func (s *publishSite) killLeader() { s.kill(s.Leader(s.t, s.admin)) }

func (s *publishSite) killMember() { s.kill(s.anyMember()) }

func (s *publishSite) freeze(m *Member) {
	m.Pause(s.t)
	pause(rand.N(4 * time.Second))
	m.Resume(s.t)
}

func (s *publishSite) freezeLeader() { s.freeze(s.Leader(s.t, s.admin)) }

func (s *publishSite) freezeMember() { s.freeze(s.anyMember()) }

func (s *publishSite) killAgent() {
	s.agent.Kill()
	s.agent.start(s.t)
}

// loseTraffic returns a fault that holds back the proxy's traffic in one direction, and then discards it.
func (s *publishSite) loseTraffic(d cluster.Direction) func() {
	return func() {
		s.balancer.Stall(d)
		pause(100 * time.Millisecond)
		s.balancer.Cut()
		s.balancer.Resume()
	}
}

// fillQuota lowers the topic's quota until each load has had calls refused.
func (s *publishSite) fillQuota() {
	endpoints := strings.Join(s.Endpoints(), ",")
	mustCtl(s.t, endpoints, "quota", "set", pubload.Topic+"/", "--keys=1")
	awaitResults(s.t, s.loads, pubload.Refused)
	mustCtl(s.t, endpoints, "quota", "set", pubload.Topic+"/", "--keys=100000000")
}

func (s *publishSite) restore() {
	from := time.Now().UnixNano()
	restoreCluster(s.t, s.Cluster)
	s.restores = append(s.restores, restorePeriod{from, time.Now().UnixNano()})
}

// TestPublishersUnderFaults runs competing programs, each with several callers of which some give up.
// With -recipes, a publisher of the last release takes part. The first third of the time then passes
// under a held level, with members of both releases.
func TestPublishersUnderFaults(t *testing.T) {
	t.Parallel()
	var hold []string
	var old, released string
	if *recipesFor > 0 {
		hold = []string{holdAt(int(machine.Floor))}
		old, released = prereq.LastReleaseBinary(t), buildAgainstRelease(t, "publisher")
	}
	s := startPublishSite(t, hold...)
	faults := []func(){
		s.killLeader, s.killMember, s.killAgent, s.fillQuota,
		s.loseTraffic(cluster.Responses), s.loseTraffic(cluster.Requests),
	}

	if *recipesFor > 0 {
		earlier := startReleasedLoad(t, released, s.Endpoints()...)
		s.loads = append(s.loads, earlier)
		faults = append(faults, s.freezeLeader, s.freezeMember)
		switchRelease := func() {
			m := s.anyMember()
			m.Program = either(m.Program == muster, old, muster)
			s.kill(m)
		}
		s.inject(*recipesFor/3, append([]func(){switchRelease}, faults...)...)
		earlier.mayStarve = true
		for _, m := range s.Members {
			m.Program, m.Env = muster, nil
			s.kill(m)
		}
	}

	awaitAppends(t, s.Cluster)
	s.inject(*recipesFor*2/3, append(faults, s.restore)...)
	results := checkPublications(t, sdkClient(t, nil, s.Endpoints()...), s.loads, s.restores)
	t.Logf("%d faults; calls: %v", s.injected, results)
}

// TestReleasedPublishersOnABusyTopic reports how many calls a publisher of the last release completes
// beside programs that publish without a pause. It may starve, but must stay correct and recover.
func TestReleasedPublishersOnABusyTopic(t *testing.T) {
	if *recipesFor == 0 {
		t.Skip("run by make recipes-chaos")
	}
	const period = 3 * time.Second
	released := buildAgainstRelease(t, "publisher")
	c := startCluster(t, 3)
	loads := []*publishLoad{startReleasedLoad(t, released, c.Endpoints()...)}
	awaitPublications(t, loads)

	for _, programs := range []int{0, 1, 4, 49} {
		var topics []*topic.Topic
		for range programs {
			topics = append(topics, topic.New(sdkClient(t, nil, c.Endpoints()...), pubload.Topic))
		}
		var busy sync.WaitGroup
		var published atomic.Int64
		from, until := len(loads[0].out.String()), time.Now().Add(period)
		for _, to := range topics {
			busy.Go(func() {
				for ; time.Now().Before(until); published.Add(1) {
					if _, err := to.Publish(t.Context(), []byte("busy")); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		pause(period)
		calls := strings.Count(loads[0].out.String()[from:], pubload.Published)
		busy.Wait()
		t.Logf("in %v, %d new programs published %d times, and the released one %d times",
			period, programs, published.Load(), calls)
		awaitPublications(t, loads)
	}
	checkPublications(t, sdkClient(t, nil, c.Endpoints()...), loads, nil)
}

func TestPublishersBehindAnAgentHaveTheirOwnPermissionsAndQuota(t *testing.T) {
	t.Parallel()
	c, h := startShop(t)
	c.run(t, "user add ann:secret", "user grant-role ann shop", "role grant-permission shop readwrite shop/ --prefix",
		"user add bob:secret", "user grant-role bob conf")
	ann, bob := openWatchClient(t, h.etcd, "ann", "secret"), openWatchClient(t, h.etcd, "bob", "secret")
	writer, reader := topic.New(ann, "shop/t"), topic.New(bob, "shop/t")

	// publish reports whether the message was published. The only other valid result is the refusal.
	publish := func(to *topic.Topic, value string, refusal error) bool {
		_, err := to.Publish(within(t, waitTimeout), []byte(value))
		if err != nil && (!errors.Is(err, refusal) || errors.Is(err, sdk.ErrUnknownOutcome)) {
			t.Errorf("the message %q: got %v, want success or %v", value, err, refusal)
		}
		return err == nil
	}
	var all sync.WaitGroup
	for value, to := range map[string]*topic.Topic{"written": writer, "forbidden": reader} {
		all.Go(func() {
			for range 20 {
				if got := publish(to, value, sdk.ErrPermissionDenied); got != (to == writer) {
					t.Errorf("the message %q was published: %v", value, got)
				}
			}
		})
	}
	all.Wait()
	wantText(t, c.Ctl(t, "explain", "key", "shop/t/tail"), "by ann")

	c.run(t, "quota set shop/t/log/ --keys 30")
	var accepted atomic.Int64
	for range 8 {
		all.Go(func() {
			for to := topic.New(ann, "shop/t"); publish(to, "written", sdk.ErrQuotaExceeded); {
				accepted.Add(1)
			}
		})
	}
	all.Wait()
	if got := accepted.Load(); got != 10 {
		t.Errorf("the quota admitted %d more messages, want 10", got)
	}
	if !publish(topic.New(ann, "shop/t", topic.WithMaxCount(30)), "written", nil) {
		t.Error("a publication that trims as much as it adds did not fit the full quota")
	}

	c.run(t, "quota set shop/t/log/ --keys 1000")
	if !publish(writer, "written", nil) {
		t.Error("nothing was published after the quota was raised")
	}
	c.run(t, "user revoke-role ann shop")
	if publish(writer, "forbidden", sdk.ErrPermissionDenied) {
		t.Error("a user published after losing the permission")
	}

	log := c.Ctl(t, "get", "shop/t/log/", "--prefix")
	if strings.Count(log, "written") != 31 || strings.Contains(log, "forbidden") {
		t.Errorf("the topic holds:\n%s", log)
	}
}
